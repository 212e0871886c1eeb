//! Copying a local file into a running container.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use proffer_client::interactive::{Command, ExecEvent};
use proffer_types::{FrameworkId, TaskId};
use tokio::io::AsyncReadExt;

use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::render::text::{clean, size};

const BYTES_MAX: u64 = 1 << 30;
const PIECE_BYTES: usize = 64 << 10;
/// Runs as the task's user, and renames the file only when it is complete.
const RECEIVE: &str =
    r#"mkdir -p "${0%/*}" && cat > "$0.part" && [ "$(wc -c < "$0.part")" -eq "$1" ] && mv "$0.part" "$0""#;

/// A local file that can be copied.
#[derive(Clone, Debug)]
pub(super) struct Local {
    path: PathBuf,
    /// Its name, with only characters that are safe in a URI, which is how Java programs read paths.
    pub(super) name: String,
    bytes: u64,
}

/// Checks an argument that names a file.
pub(super) fn local(text: &str) -> Result<Local, String> {
    let path = Path::new(text);
    let metadata = path.metadata().map_err(|error| error.to_string())?;
    if !metadata.is_file() {
        return Err("it is not a regular file".into());
    }
    if metadata.len() > BYTES_MAX {
        return Err(format!("it has {}; at most {} can be copied", size(metadata.len()), size(BYTES_MAX)));
    }
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let name = name.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
    Ok(Local { path: path.to_owned(), name, bytes: metadata.len() })
}

/// Copies `file` to the absolute path `to` in the task's container.
pub(super) async fn upload(
    cluster: &Cluster,
    (framework, task): &(FrameworkId, TaskId),
    file: &Local,
    to: &str,
) -> Result<(), Failure> {
    let failed = |cause: &str| {
        Failure::new(Code::Failed, clean(&format!("cannot copy {}: {cause}", file.path.display())))
    };
    let mut reader = tokio::fs::File::open(&file.path).await.map_err(|error| failed(&error.to_string()))?;
    let argv = ["sh", "-c", RECEIVE, to, &file.bytes.to_string()].map(str::to_owned).to_vec();
    let (hand, mut output) =
        cluster.admin.exec(*framework, task, Command { argv, ..Command::default() }).await?;
    let send = async {
        let mut piece = vec![0; PIECE_BYTES];
        loop {
            let length = reader.read(&mut piece).await.map_err(|error| failed(&error.to_string()))?;
            if length == 0 || !hand.input(Bytes::copy_from_slice(&piece[..length])).await {
                hand.end_input().await;
                return Ok(());
            }
        }
    };
    let receive = async {
        let mut cause = String::from("the copy is incomplete");
        while let Some(event) = output.next().await? {
            match event {
                ExecEvent::End(end) if end.exit_code == Some(0) => return Ok(()),
                ExecEvent::End(end) if !end.message.is_empty() => cause = end.message,
                ExecEvent::Stderr(bytes) => cause = String::from_utf8_lossy(&bytes).trim().to_owned(),
                _ => {}
            }
        }
        Err(failed(&cause))
    };
    tokio::try_join!(send, receive).map(drop)
}
