//! Files of tasks. A path is `/FRAMEWORK/TASK/FILE`. As in Mesos, `stdout` and `stderr` are among the files of a sandbox.

use bytes::Bytes;
use proffer_mesos_wire::v1::master::FileInfo;
use proffer_wire::admin::v1::file_item::Item;
use proffer_wire::admin::v1::{self as pb, FileKind};
use proffer_wire::operations::Rpc;
use serde_json::{Value, json};
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::Asked;
use crate::Failure;
use crate::convert::ms_to_nanos;

const OUTPUTS: [&str; 2] = ["stdout", "stderr"];
/// The most that one read returns. Clients continue after what they got.
const READ_BYTES_MAX: u64 = 1 << 20;
const ENTRIES_MAX: usize = 20_000;
const DIRECTORY: u32 = 0o040_000;
const REGULAR: u32 = 0o100_000;
const SYMLINK: u32 = 0o120_000;

type Pieces = std::pin::Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// A file or directory of a task.
pub(super) struct File<'a> {
    asked: &'a Asked,
    /// `/FRAMEWORK/TASK`.
    sandbox: String,
    framework_id: u64,
    task_id: String,
    path: String,
    _place: Box<dyn Send + Sync>,
}

impl<'a> File<'a> {
    pub(super) async fn at(asked: &'a Asked, path: Option<&str>) -> Result<Self, Failure> {
        let _place = asked.caller.admit(Rpc::ReadFiles)?;
        let advice = "a path is /FRAMEWORK_ID/TASK_ID/FILE";
        let path = path.filter(|path| !path.is_empty());
        let path = path.ok_or_else(|| Failure::new(400, format!("`path` is missing: {advice}")))?;
        let names: Vec<&str> = path.split('/').filter(|name| !matches!(*name, "" | ".")).collect();
        let [framework, task, rest @ ..] = &names[..] else {
            return Err(Failure::new(404, format!("there is no such file: {advice}")));
        };
        let framework_id = asked.framework(framework, 404).await?;
        let (sandbox, task_id) = (format!("/{framework}/{task}"), (*task).to_owned());
        Ok(Self { asked, sandbox, framework_id, task_id, path: rest.join("/"), _place })
    }

    pub(super) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    pub(super) async fn list(&self) -> Result<Vec<FileInfo>, Failure> {
        if OUTPUTS.contains(&&*self.path) {
            return Ok(vec![self.info(&self.path, self.output(&self.path).await?)]);
        }
        let (mut entries, mut token) = (Vec::new(), Bytes::new());
        loop {
            let page = self.page(token, 0).await?;
            for entry in page.entries {
                let name = String::from_utf8_lossy(&entry.name);
                let path = if page.directory { format!("{}/{name}", self.path) } else { self.path.clone() };
                let path = path.trim_start_matches('/');
                entries.extend((!OUTPUTS.contains(&path)).then(|| self.info(path, entry)));
            }
            token = page.next;
            if token.is_empty() {
                break;
            }
            if entries.len() >= ENTRIES_MAX {
                let text =
                    format!("the directory has more than {ENTRIES_MAX} entries: use `proffer task files`");
                return Err(Failure::new(400, text));
            }
        }
        if self.path.is_empty() {
            for name in OUTPUTS {
                entries.push(self.info(name, self.output(name).await?));
            }
        }
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        Ok(entries)
    }

    pub(super) async fn size(&self) -> Result<u64, Failure> {
        if OUTPUTS.contains(&&*self.path) {
            return Ok(self.output(&self.path).await?.size);
        }
        let page = self.page(Bytes::new(), 1).await?;
        let file = page.entries.first().filter(|entry| !page.directory && entry.kind() == FileKind::Regular);
        file.map(|file| file.size)
            .ok_or_else(|| Failure::new(400, "the path is not a regular file: list it instead"))
    }

    /// The bytes at `offset` of a file of this size, and where they start: old output may have been deleted.
    pub(super) async fn read(
        &self,
        size: u64,
        offset: u64,
        length: Option<u64>,
    ) -> Result<(u64, Vec<u8>), Failure> {
        let wanted = length.unwrap_or(u64::MAX).min(READ_BYTES_MAX).min(size.saturating_sub(offset));
        let (mut start, mut data) = (offset.min(size), Vec::new());
        if wanted > 0 && OUTPUTS.contains(&&*self.path) {
            let mut pieces = self.logs(&self.path, offset.try_into().unwrap_or(i64::MAX), wanted).await?;
            while let Some(piece) = pieces.message().await? {
                if data.is_empty() {
                    start = piece.offset;
                } else if piece.lost > 0 {
                    break;
                }
                data.extend_from_slice(&piece.data);
            }
        } else if wanted > 0 {
            // Agents send a file only from its start.
            let (mut pieces, mut skip) = (self.contents().await?, offset);
            while (data.len() as u64) < wanted
                && let Some(piece) = pieces.try_next().await?
            {
                let skipped = skip.min(piece.len() as u64);
                data.extend_from_slice(&piece[skipped as usize..]);
                skip -= skipped;
            }
            data.truncate(wanted as usize);
        }
        Ok((start, data))
    }

    pub(super) async fn contents(&self) -> Result<Pieces, Failure> {
        if OUTPUTS.contains(&&*self.path) {
            return Ok(Box::pin(self.logs(&self.path, 0, 0).await?.map(|piece| Ok(piece?.data))));
        }
        let Self { framework_id, task_id, path, .. } = self;
        let request = pb::ReadFilesRequest {
            in_container: false,
            framework_id: *framework_id,
            task_id: task_id.clone(),
            path: path.clone().into(),
        };
        let pieces = self.asked.admin().read_files(self.asked.request(request)).await?.into_inner();
        Ok(Box::pin(pieces.map(|piece| {
            let mut data = Vec::new();
            for item in piece?.items {
                match item.item {
                    Some(Item::Data(bytes)) => data.extend_from_slice(&bytes),
                    Some(Item::Skipped(skipped)) => return Err(Status::failed_precondition(skipped.why)),
                    _ => {}
                }
            }
            Ok(data.into())
        })))
    }

    async fn page(&self, token: Bytes, size: u32) -> Result<pb::ListFilesResponse, Status> {
        let (framework_id, task_id, path) =
            (self.framework_id, self.task_id.clone(), self.path.clone().into());
        let request = pb::ListFilesRequest { framework_id, task_id, path, size, token };
        Ok(self.asked.admin().list_files(self.asked.request(request)).await?.into_inner())
    }

    async fn logs(
        &self,
        stream: &str,
        offset: i64,
        limit: u64,
    ) -> Result<tonic::Streaming<pb::ReadLogsResponse>, Status> {
        let (framework_id, task_id, stream) = (self.framework_id, self.task_id.clone(), stream.to_owned());
        let request = pb::ReadLogsRequest {
            framework_id,
            task_id,
            stream,
            offset,
            limit,
            follow: false,
            max_age_ms: 0,
            times: false,
            since_ms: 0,
        };
        Ok(self.asked.admin().read_logs(self.asked.request(request)).await?.into_inner())
    }

    /// An output stream as a file. Its last byte gives its size.
    async fn output(&self, stream: &str) -> Result<pb::FileEntry, Status> {
        let last = self.logs(stream, -1, 1).await?.message().await?;
        let size = last.map_or(0, |piece| piece.offset + piece.data.len() as u64);
        Ok(pb::FileEntry { kind: FileKind::Regular.into(), size, mode: 0o644, ..Default::default() })
    }

    fn info(&self, path: &str, entry: pb::FileEntry) -> FileInfo {
        let kind = match entry.kind() {
            FileKind::Directory => DIRECTORY,
            FileKind::Regular => REGULAR,
            FileKind::Symlink => SYMLINK,
            FileKind::Other | FileKind::Unspecified => 0,
        };
        FileInfo {
            path: format!("{}/{path}", self.sandbox),
            nlink: Some(1),
            size: Some(entry.size),
            mtime: Some(ms_to_nanos(entry.modified_ms)),
            mode: Some(kind | entry.mode & 0o7777),
            uid: Some(entry.uid.to_string()),
            gid: Some(entry.gid.to_string()),
        }
    }
}

/// An entry of `/files/browse`.
pub(super) fn to_json(file: &FileInfo) -> Value {
    let kind = match file.mode() & !0o7777 {
        DIRECTORY => 'd',
        SYMLINK => 'l',
        _ => '-',
    };
    let permission =
        |(at, letter): (usize, char)| if file.mode() & (0o400 >> at) == 0 { '-' } else { letter };
    let mode: String = [kind].into_iter().chain("rwxrwxrwx".char_indices().map(permission)).collect();
    let mtime = file.mtime.map_or(0, |time| time.nanoseconds / 1_000_000_000);
    json!({
        "path": file.path, "nlink": file.nlink, "size": file.size, "mtime": mtime, "mode": mode, "uid": file.uid, "gid": file.gid,
    })
}
