//! `proffer volume backup` and `proffer volume restore`

use std::fs::File;
use std::io::{self, IsTerminal, Read, Write};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use proffer_client::backups::{BackupPiece, BackupReader, VolumeTotals};
use proffer_client::interactive::DATA_BYTES_MAX;
use proffer_client::orders::CreateVolumeRequest;
use proffer_marathon::VolumeMount;
use proffer_records::Volume;
use proffer_types::volume::{Labels, VolumeState, check_labels};
use serde::Deserialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Cluster, volume};
use crate::args::Format;
use crate::args::backup::{BackupArgs, RestoreArgs};
use crate::fail::{Code, Failure};
use crate::render::{Out, tell, text};

/// More than the first block of any compression.
const HEAD_BYTES: u64 = 1 << 20;
/// Labels with this prefix describe the data, and not the volume's record.
const DATA_LABELS: &str = "proffer.secret.";
/// How long the masters may take to hear that a restored volume is ready.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(2), Duration::from_secs(8)];
const TAR_BLOCK: usize = 512;

fn failed(operation: &str, path: &Path) -> impl Fn(io::Error) -> Failure + use<> {
    let what = format!("cannot {operation} {}", path.display());
    move |error| Failure::new(Code::Failed, format!("{what}: {error}"))
}

/// Runs file I/O on a thread of its own: a pipe may block for long, and the connection must still answer pings.
async fn off_thread<F: Send + 'static, T: Send + 'static>(
    mut file: F,
    work: impl FnOnce(&mut F) -> io::Result<T> + Send + 'static,
) -> io::Result<(F, T)> {
    tokio::task::spawn_blocking(move || work(&mut file).map(|done| (file, done))).await?
}

/// Starts a transfer again after a change of leader or an agent's restart, unless `file` is a pipe.
pub(super) async fn retried(
    file: &Path,
    transfer: impl AsyncFn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let is_pipe = file == Path::new("-") || file.metadata().is_ok_and(|it| !it.is_file());
    for pause in RETRY_PAUSES.into_iter().filter(|_| !is_pipe) {
        match Box::pin(transfer()).await {
            Err(failure) if failure.code == Code::Unavailable => {
                tell!("proffer: {}; starting again", failure.what)
            }
            done => return done,
        }
        sleep(pause).await;
    }
    Box::pin(transfer()).await
}

pub(super) async fn back_up(cluster: &Cluster, args: &BackupArgs, out: &Out) -> Result<(), Failure> {
    let (path, to_stdout) = (&args.file, args.file == Path::new("-"));
    if to_stdout && (io::stdout().is_terminal() || out.format() != Format::Table) {
        let what = "standard output is a terminal, or is needed for -o";
        return Err(Failure::new(Code::Usage, what).next("redirect it, or name a file"));
    }
    // Renaming would replace a device or a pipe.
    if !to_stdout && path.metadata().is_ok_and(|found| !found.is_file()) {
        let what = format!("{} is not a regular file", path.display());
        return Err(Failure::new(Code::Usage, what).next("name a file, or - for standard output"));
    }
    let volume = volume::choose(cluster, &args.copy).await?;
    let reader = || cluster.admin.back_up_volume(&volume.row, args.live);
    let totals = if to_stdout {
        let (mut stdout, totals) = receive(reader().await?, io::stdout(), path).await?;
        stdout.flush().map_err(failed("write", path))?;
        totals
    } else {
        let dir = path.parent().filter(|dir| *dir != Path::new("")).unwrap_or_else(|| Path::new("."));
        let part = tempfile::Builder::new().prefix("proffer-backup-").suffix(".part").tempfile_in(dir);
        let part = part.map_err(failed("create a file in", dir))?;
        let (part, totals) = tokio::select! {
            received = receive(reader().await?, part, path) => received?,
            // Dropping the file deletes it.
            _ = tokio::signal::ctrl_c() => return Err(Failure::new(Code::Failed, "interrupted: nothing was saved")),
        };
        part.as_file().sync_all().map_err(failed("write", path))?;
        part.persist(path).map_err(|error| failed("replace", path)(error.error))?;
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(failed("sync", dir))?;
        totals
    };
    report(out, "backed up", &volume, path, totals)
}

async fn receive<W: Write + Send + 'static>(
    mut reader: BackupReader,
    mut output: W,
    path: &Path,
) -> Result<(W, VolumeTotals), Failure> {
    loop {
        match reader.next().await? {
            BackupPiece::Data(data) => {
                let written = off_thread(output, move |output| output.write_all(&data)).await;
                (output, ()) = written.map_err(failed("write", path))?;
            }
            BackupPiece::End(totals) => return Ok((output, totals)),
            _ => {}
        }
    }
}

fn report(out: &Out, done: &str, volume: &Volume, path: &Path, totals: VolumeTotals) -> Result<(), Failure> {
    let VolumeTotals { files, bytes } = totals;
    if out.format() != Format::Table {
        let (name, agent, file) = (&volume.name, &volume.agent_id, path.display().to_string());
        return out.document(
            &json!({ "name": name, "agent_id": agent, "file": file, "files": files, "bytes": bytes }),
        );
    }
    if !out.is_quiet() {
        let (place, size) = (text::clean(&volume.place()), text::size(bytes));
        tell!("{done} volume {} on agent {place}: {files} files and directories, {size}", volume.name);
    }
    Ok(())
}

/// What an agent writes into the first pax header of a backup.
#[derive(Debug, PartialEq, Deserialize)]
struct About {
    volume: Option<String>,
    bytes: u64,
    shared: bool,
    labels: Labels,
}

impl About {
    /// Reads it from the start of a file, which may be compressed.
    fn find(head: &[u8]) -> Option<Self> {
        let tar: Box<dyn Read> = match head {
            [0x1f, 0x8b, ..] => Box::new(flate2::read::MultiGzDecoder::new(head)),
            [b'B', b'Z', b'h', ..] => Box::new(bzip2::read::MultiBzDecoder::new(head)),
            [0xfd, b'7', b'z', b'X', b'Z', ..] => Box::new(lzma_rust2::XzReader::new(head, true)),
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Box::new(zstd::Decoder::new(head).ok()?)
            }
            _ => Box::new(head),
        };
        let mut start = Vec::new();
        // The stream is cut off, and the agent reports real damage.
        drop(tar.take(DATA_BYTES_MAX as u64).read_to_end(&mut start));
        Self::of(&start)
    }

    fn of(archive: &[u8]) -> Option<Self> {
        let line = archive.get(TAR_BLOCK..)?.split(|byte| *byte == b'\n').next()?;
        serde_json::from_str(std::str::from_utf8(line).ok()?.split_once(" comment=")?.1).ok()
    }
}

fn read_head(input: &mut Box<dyn Read + Send>) -> io::Result<Vec<u8>> {
    let mut head = read_piece(input)?.to_vec();
    if head.get(257..262) != Some(b"ustar") {
        input.take(HEAD_BYTES).read_to_end(&mut head)?;
    }
    Ok(head)
}

/// A whole piece unless the file ends, so that the agent can recognize a compression by the first.
fn read_piece(input: &mut Box<dyn Read + Send>) -> io::Result<Bytes> {
    let mut piece = Vec::with_capacity(DATA_BYTES_MAX);
    input.take(DATA_BYTES_MAX as u64).read_to_end(&mut piece)?;
    Ok(piece.into())
}

pub(super) async fn restore(cluster: &Cluster, args: &RestoreArgs, out: &Out) -> Result<(), Failure> {
    let (name, path) = (&args.volume, &args.file);
    let input: Box<dyn Read + Send> = match path == Path::new("-") {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(failed("open", path))?),
    };
    let (input, head) = off_thread(input, read_head).await.map_err(failed("read", path))?;
    let about = About::find(&head);
    let input: Box<dyn Read + Send> = Box::new(io::Cursor::new(head).chain(input));
    let (mut input, mut piece) = off_thread(input, read_piece).await.map_err(failed("read", path))?;
    if piece.is_empty() {
        return Err(Failure::new(Code::Usage, format!("{} is empty", path.display())).next("name a tar file"));
    }
    let target = target(cluster, args, about).await?;
    let sent = async {
        let writer = cluster.admin.restore_volume(&target.row).await?;
        while !piece.is_empty() && writer.send(piece).await {
            (input, piece) = off_thread(input, read_piece).await.map_err(failed("read", path))?;
        }
        Ok::<_, Failure>(writer.finish().await?)
    };
    let totals = sent.await.map_err(|failure| match VolumeState::from_name(&target.state) {
        Some(VolumeState::Restoring) => failure.next(format!(
            "the volume stays RESTORING: run this command again, or `proffer volume destroy {name}` to give up or to \
             choose another size or agent"
        )),
        _ => failure,
    })?;
    let deadline = Instant::now() + READY_TIMEOUT;
    while volume::read(cluster, name).await?.state == VolumeState::Restoring {
        if Instant::now() > deadline {
            let what =
                format!("the agent has restored volume {name}, but has not reported it to the masters yet");
            return Err(
                Failure::new(Code::Unavailable, what).next(format!("see `proffer volume show {name}`"))
            );
        }
        sleep(POLL_INTERVAL).await;
    }
    report(out, "restored", &target, path, totals)
}

/// The volume to fill, which is created if there is none with data or room for it.
async fn target(cluster: &Cluster, args: &RestoreArgs, about: Option<About>) -> Result<Volume, Failure> {
    let name = &args.volume;
    let agent_id = match &args.agent {
        Some(given) => Some(volume::agent(cluster, given).await?.0),
        None => None,
    };
    let origin =
        about.as_ref().and_then(|it| it.labels.get(VolumeMount::ORIGIN).or(it.volume.as_ref())).cloned();
    let replaced = match volume::read(cluster, name).await {
        Ok(mut old)
            if matches!(
                VolumeState::from_name(&old.state),
                Some(VolumeState::Missing | VolumeState::Lost)
            ) =>
        {
            let own =
                about.iter().flat_map(|it| it.labels.clone()).filter(|(key, _)| key.starts_with(DATA_LABELS));
            old.row.labels.extend(own);
            Some(About { volume: None, bytes: old.size_bytes, shared: old.shared, labels: old.row.labels })
        }
        Ok(old) if old.state == VolumeState::Destroying => None,
        Ok(existing) => {
            let row = &existing.row;
            let differences = [
                (agent_id.is_some_and(|id| id != row.agent_id), "--agent"),
                (args.size.is_some_and(|size| size != row.size_bytes), "--size"),
                (args.disk.as_ref().is_some_and(|disk| *disk != row.disk), "--disk"),
                (args.shared && !row.shared, "--shared"),
            ];
            let Some((_, flag)) = differences.into_iter().find(|(differs, _)| *differs) else {
                return Ok(existing);
            };
            let what =
                format!("volume {name} exists on agent {}, and does not match {flag}", existing.place());
            let next = format!("restore under another name, or run `proffer volume destroy {name}` first");
            return Err(Failure::new(Code::Conflict, text::clean(&what)).next(next));
        }
        Err(failure) if failure.code == Code::NotFound => None,
        Err(failure) => return Err(failure),
    };
    let like = replaced.or(about);
    let Some(size_bytes) = args.size.or_else(|| like.as_ref().map(|like| like.bytes)) else {
        let what = format!("{} was not written by proffer, so its size is unknown", args.file.display());
        return Err(Failure::new(Code::Usage, what).next("give the new volume's size with --size"));
    };
    let (shared, mut labels) = like.map(|like| (like.shared, like.labels)).unwrap_or_default();
    // Services find the host name that belongs to the data by it.
    if let Some(origin) = origin {
        labels.insert(VolumeMount::ORIGIN.into(), origin.clone());
        if origin == name.to_string() || check_labels(&labels).is_err() {
            labels.remove(VolumeMount::ORIGIN);
        }
    }
    let create = CreateVolumeRequest {
        name: name.to_string(),
        size_bytes,
        agent_id: agent_id.unwrap_or(0),
        shared: shared || args.shared,
        disk: args.disk.clone(),
        labels,
        restore: true,
        call: None,
    };
    cluster.admin.order(create).await?;
    volume::read(cluster, name).await
}
