//! `proffer task cp`

use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressStyle};
use proffer_client::interactive::{FileKind, FilePiece, FilesEnd};
use proffer_types::{FrameworkId, TaskId};
use tokio::sync::mpsc;

use super::exec::{interrupted, print};
use super::local::{Writer, base_name, walk};
use super::terminal::Signals;
use crate::args::CpArgs;
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::ids::{self, TaskName, Use};
use crate::render::{Out, tell, text};
use proffer_records::shown;

/// Files that were left out are listed one by one up to this many.
const SKIPPED_LISTED: usize = 10;
/// Pieces between the disk and the connection.
const PIECES_WAITING: usize = 4;

/// One end of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    /// `TASK:PATH`, beneath a task's sandbox. Which colon ends the name depends on which tasks there are.
    Task(String),
    /// On this machine.
    Local(PathBuf),
}

/// `TASK:PATH`, or else a path; one that has a colon begins with `./` or `/`.
pub(crate) fn place(text: &str) -> Result<Place, String> {
    if text.is_empty() {
        return Err("it is empty: is a variable not set?".into());
    }
    if !text.contains(':') || text.starts_with(['.', '/']) {
        return Ok(Place::Local(text.into()));
    }
    match readings(text).is_empty() {
        true => Err(format!(
            "`{}` names no task before the colon; a local path begins with ./",
            text::clean(text)
        )),
        false => Ok(Place::Task(text.to_owned())),
    }
}

/// Every way to read `TASK:PATH`, the longest name first. A name may have colons, but no `/`.
fn readings(text: &str) -> Vec<(TaskName, &str)> {
    let colons = text.match_indices(':').rev();
    let read = colons.map(|(at, _)| (TaskName::parse(&text[..at]), &text[at + 1..]));
    read.filter_map(|(name, path)| Some((name.ok().filter(is_possible)?, path))).collect()
}

/// Whether a task can have this name: ids of frameworks have no colons, and the paths of services have none either.
fn is_possible(name: &TaskName) -> bool {
    !(name.task.contains('/') && name.task.contains(':'))
        && name.framework.as_ref().is_none_or(|framework| !framework.contains(':'))
}

/// The task and the path that `given` names. The longest name that a task has is taken.
async fn find(cluster: &Cluster, given: &str, how: Use) -> Result<(FrameworkId, TaskId, String), Failure> {
    let readings = readings(given);
    for (name, path) in &readings {
        match ids::whole_name(cluster, name).await {
            Ok(Some((framework, task))) => return Ok((framework, task, (*path).to_owned())),
            Err(failure) if failure.code == Code::Unavailable || name.framework.is_none() => {
                return Err(failure);
            }
            _ => {}
        }
        // What was meant for `web:blue:` must not be written to `web`, because `web:blue` is gone.
        if how == Use::Change {
            break;
        }
    }
    let (name, path) =
        if how == Use::Change { readings.first() } else { readings.last() }.expect("it was checked");
    match crate::target::find(cluster, name, how).await {
        Ok(target) => {
            target.task(cluster).await.map(|(framework, task)| (framework, task, (*path).to_owned()))
        }
        Err(failure) => Err(match readings.last() {
            Some((shorter, path)) if readings.len() > 1 => {
                let hint = format!("for the path `{path}` in task `{shorter}` write {shorter}:./{path}");
                Failure { next: format!("{}\n  {}", failure.next, text::clean(&hint)), ..failure }
            }
            _ => failure,
        }),
    }
}

pub(crate) async fn copy(cluster: &Cluster, args: CpArgs, out: &Out) -> Result<u8, Failure> {
    match (args.from, args.to) {
        (Place::Task(from), Place::Local(to)) => {
            let mut signals = Signals::new()?;
            tokio::select! {
                done = download(cluster, &from, &to, out) => done,
                // Dropping the download removes the incomplete file.
                code = interrupted(&mut signals) => Ok(code),
            }
        }
        (Place::Local(from), Place::Task(to)) => upload(cluster, &from, &to, out).await,
        _ => Err(Failure::new(Code::Usage, "exactly one side of a copy must be a task")
            .next("proffer cp TASK:PATH LOCAL, or proffer cp LOCAL TASK:PATH; a local path with a colon begins with ./")),
    }
}

async fn download(cluster: &Cluster, given: &str, to: &Path, out: &Out) -> Result<u8, Failure> {
    let (framework, task, path) = find(cluster, given, Use::Read).await?;
    let to_stdout = to == Path::new("-");
    let target = match base_name(path.as_bytes()) {
        // Into an existing directory, as `cp` does.
        name if !name.is_empty() && to.is_dir() && !path.ends_with("/.") => {
            to.join(std::ffi::OsStr::from_bytes(name))
        }
        _ => to.to_owned(),
    };
    let mut reader = cluster.admin.read_files(framework, &task, path.as_bytes()).await?;
    let mut progress = Progress::new(out);
    let mut writer = Writer::new(target);
    let mut stdout_begun = false;
    while let Some(piece) = reader.next().await? {
        progress.see(&piece);
        match piece {
            FilePiece::Head(_) if to_stdout && std::mem::replace(&mut stdout_begun, true) => {
                return Err(Failure::new(
                    Code::Usage,
                    format!("`{path}` is a directory, which cannot be written to stdout"),
                ));
            }
            FilePiece::Head(_) if to_stdout => {}
            FilePiece::Data(data) if to_stdout => print(data, false).await?,
            FilePiece::Head(head)
                if head.kind() == FileKind::Regular
                    && to.as_os_str().as_bytes().ends_with(b"/")
                    && !to.is_dir() =>
            {
                return Err(Failure::new(Code::NotFound, format!("there is no directory {}", to.display())));
            }
            FilePiece::Head(head) => writer.begin(&head)?,
            FilePiece::Data(data) => writer.data(&data)?,
            FilePiece::Skipped(skipped) => writer.skip(&skipped.path),
            FilePiece::End(sum) => {
                writer.finish_file()?;
                return Ok(progress.finish(&sum, out));
            }
        }
    }
    Err(Failure::new(Code::Unavailable, "the connection closed before everything was copied")
        .next("retry the copy: existing files are replaced"))
}

async fn upload(cluster: &Cluster, from: &Path, given: &str, out: &Out) -> Result<u8, Failure> {
    let (framework, task, path) = find(cluster, given, Use::Change).await?;
    let full = std::fs::canonicalize(from).map_err(|error| {
        let name = text::clean(&shown(from.as_os_str().as_bytes()));
        Failure::new(Code::NotFound, format!("read `{name}`: {error}"))
    })?;
    // `.` and `/` have no name of their own.
    let named = base_name(from.as_os_str().as_bytes());
    let name =
        if named.is_empty() || named == b".." { base_name(full.as_os_str().as_bytes()) } else { named };
    let name = if name.is_empty() { b"root" } else { name };
    let is_contents = from.as_os_str().as_bytes().ends_with(b"/.");
    let name = if is_contents { b"." } else { name };
    // A missing directory must not become a file, which the next copy would replace.
    let path = [path.as_bytes(), if path.ends_with('/') && full.is_file() { name } else { b"" }].concat();
    let writer = cluster.admin.write_files(framework, &task, &path, name).await?;
    let (give, mut pieces) = mpsc::channel(PIECES_WAITING);
    let walking =
        tokio::task::spawn_blocking(move || walk(&full, &mut |piece| give.blocking_send(piece).is_ok()));
    let mut progress = Progress::new(out);
    let mut sum = FilesEnd::default();
    while let Some(piece) = pieces.recv().await {
        progress.see(&piece);
        if let FilePiece::End(end) = &piece {
            sum = *end;
        }
        if !writer.send(piece).await {
            break;
        }
    }
    drop(pieces);
    let walked = walking.await.map_err(|died| Failure::new(Code::Failed, format!("read files: {died}")))?;
    // An error of the local read is the cause of an incomplete upload: report it first.
    walked?;
    let (files, bytes) = writer.finish().await.map_err(Failure::from).map_err(|it| {
        if is_contents && it.what.contains("is not a file name") {
            it.next("`DIR/.` needs masters and an agent of release 0.5; copy the directory's entries by name")
        } else {
            it
        }
    })?;
    Ok(progress.finish(&FilesEnd { files, bytes, skipped: sum.skipped }, out))
}

/// Progress of a copy, and what was left out.
struct Progress {
    bar: Option<ProgressBar>,
    files: u64,
    bytes: u64,
    skipped: Vec<(String, String)>,
}

impl Progress {
    fn new(out: &Out) -> Self {
        let wanted = !out.is_quiet() && std::io::stderr().is_terminal();
        let bar = wanted.then(|| {
            let bar = ProgressBar::new_spinner();
            let style = ProgressStyle::with_template("{spinner} {bytes} in {msg} files, {bytes_per_sec}");
            bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
            bar
        });
        Self { bar, files: 0, bytes: 0, skipped: Vec::new() }
    }

    fn see(&mut self, piece: &FilePiece) {
        match piece {
            FilePiece::Head(_) => self.files += 1,
            FilePiece::Data(data) => self.bytes += data.len() as u64,
            FilePiece::Skipped(skipped) if self.skipped.len() < SKIPPED_LISTED => {
                self.skipped.push((shown(&skipped.path), skipped.why.clone()));
            }
            FilePiece::Skipped(_) | FilePiece::End(_) => {}
        }
        if let Some(bar) = &self.bar {
            bar.set_position(self.bytes);
            bar.set_message(self.files.to_string());
        }
    }

    /// Prints the result and returns the exit code: 1 if something was left out.
    fn finish(self, sum: &FilesEnd, out: &Out) -> u8 {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
        if sum.skipped > 0 {
            tell!("proffer: {} left out:", sum.skipped);
            for (path, why) in &self.skipped {
                tell!("  {}: {}", text::clean(path), text::clean(why));
            }
            let more = sum.skipped.saturating_sub(self.skipped.len() as u64);
            if more > 0 {
                tell!("  and {more} more");
            }
        }
        if !out.is_quiet() {
            let files = if sum.files == 1 { "1 file".to_owned() } else { format!("{} files", sum.files) };
            tell!("{files}, {} copied", text::size(sum.bytes));
        }
        u8::from(sum.skipped > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_names_a_task() {
        for task in ["fw_1/t:a/b", "t:", "web:blue:", "-x:y"] {
            assert_eq!(place(task), Ok(Place::Task(task.into())));
        }
        for local in ["./a:b", "/a:b", "a", "-"] {
            assert_eq!(place(local), Ok(Place::Local(local.into())));
        }
        for wrong in [":a", "", "fw_1/:a"] {
            assert!(place(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn the_longest_name_is_tried_first() {
        let read = |text: &'static str| -> Vec<(String, &str)> {
            readings(text).into_iter().map(|(name, path)| (name.to_string(), path)).collect()
        };
        let both = |name: &str, path| (name.to_owned(), path);
        assert_eq!(read("web:blue:"), [both("web:blue", ""), both("web", "blue:")]);
        assert_eq!(read("web:./blue:"), [both("web", "./blue:")], "the way to say the other");
        assert_eq!(read("fw_1_2/web:logs/a:b"), [both("fw_1_2/web", "logs/a:b")]);
    }
}
