//! Files of a sandbox on their way to or from an operator.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use proffer_containerizer::Inside;
use proffer_types::ErrorReason;
use proffer_types::container::SANDBOX_DIR;
use proffer_types::limits::PAGE_ROWS_MAX;
use proffer_wire::admin::v1 as admin;
use proffer_wire::admin::v1::FileItem;
use proffer_wire::admin::v1::file_item::Item;
use proffer_wire::agent::v1::DataRequest;
use proffer_wire::agent::v1::data_chunk::Answer;
use proffer_wire::agent::v1::data_request::Ask;
use proffer_wire::{Malformed, from_proto};
use prost::Message;
use tonic::Streaming;

use super::sandbox::{Sandbox, Writing};
use super::{CHUNK_BYTES, Gone, Outbound, Refusal, Tools, blocking, next_ask};

impl From<Malformed> for Refusal {
    fn from(error: Malformed) -> Self {
        Self::new(ErrorReason::Invalid, error.to_string())
    }
}

/// A page of a directory.
pub(super) async fn list(
    sandbox: Option<PathBuf>,
    request: admin::ListFilesRequest,
    outbound: &Outbound,
) -> Result<(), Gone> {
    let listed = blocking(move || -> Result<_, Refusal> {
        let path = from_proto::sandbox_path(&request.path, "path")?;
        let most = match request.size as usize {
            0 => PAGE_ROWS_MAX,
            size => size.min(PAGE_ROWS_MAX),
        };
        Ok(Sandbox::open(sandbox.as_deref())?.list(&path, most, &request.token)?)
    });
    match listed.await {
        Ok((entries, next, directory)) => {
            let list = admin::ListFilesResponse { entries, next: next.into(), directory };
            outbound.answer(Answer::ListFiles(list), true).await
        }
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

/// A path in a sandbox or in a container.
struct Place {
    path: PathBuf,
    sandbox: Option<PathBuf>,
    inside: Option<Inside>,
}

impl Place {
    async fn find<L>(tools: &Tools<L>, path: &[u8], in_container: bool) -> Result<Arc<Self>, Refusal> {
        let (path, sandbox) = (from_proto::task_path(path, in_container, "path")?, tools.sandbox.clone());
        if !in_container && tools.mounts.iter().any(|it| path.starts_with(it)) {
            let message =
                format!("the path is in a volume: write it as an absolute one, below {SANDBOX_DIR}");
            return Err(Refusal::new(ErrorReason::UnsafePath, message));
        }
        let mut inside =
            if in_container { Some(super::enter(&tools.wishes, tools.container).await?) } else { None };
        blocking(move || {
            inside.iter_mut().for_each(|it| it.act_as_owner(&path));
            Ok(Arc::new(Self { path, sandbox, inside }))
        })
        .await
    }

    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let place = Arc::clone(self);
        let failed =
            |error| Refusal::new(ErrorReason::IoError, format!("cannot enter the container: {error}"));
        blocking(move || match &place.inside {
            Some(inside) => inside.run(|| work(&place)).map_err(failed)?,
            None => work(&place),
        })
        .await
    }

    /// Returns where to start, and the rest of the path.
    fn open(&self, for_writing: bool) -> Result<(Sandbox, &Path), Refusal> {
        let Some(inside) = &self.inside else {
            return Ok((Sandbox::open(self.sandbox.as_deref())?, &self.path));
        };
        match self.path.parent().zip(self.path.file_name()) {
            Some((parent, name)) if for_writing && inside.resolve(&self.path.join(".")).is_err() => {
                Ok((Sandbox::within(inside, parent)?, name.as_ref()))
            }
            _ => Ok((Sandbox::within(inside, &self.path)?, Path::new(""))),
        }
    }
}

/// Files with what is in them.
pub(super) async fn read<L>(
    tools: &Tools<L>,
    request: admin::ReadFilesRequest,
    outbound: &Outbound,
) -> Result<(), Gone> {
    let mut pack = Pack { items: Vec::new(), bytes: 0, outbound: outbound.clone() };
    let send = move |place: &Place| {
        let (sandbox, path) = place.open(false)?;
        Ok(sandbox.read(path, &mut |item| pack.push(item))?)
    };
    let read = async { Place::find(tools, &request.path, request.in_container).await?.run(send).await };
    match read.await {
        Ok(()) => Ok(()),
        Err(refusal) => outbound.refuse(refusal).await,
    }
}

/// Gathers small things, so that a thousand small files are not two thousand messages.
struct Pack {
    items: Vec<FileItem>,
    bytes: usize,
    outbound: Outbound,
}

impl Pack {
    /// `false` if nobody listens any more.
    fn push(&mut self, item: Item) -> bool {
        let end = matches!(item, Item::End(_));
        let item = FileItem { item: Some(item) };
        self.bytes += item.encoded_len();
        self.items.push(item);
        if self.bytes < CHUNK_BYTES && !end {
            return true;
        }
        self.bytes = 0;
        let answer = admin::ReadFilesResponse { items: std::mem::take(&mut self.items) };
        self.outbound.answer_blocking(Answer::ReadFiles(answer), end).is_ok()
    }
}

/// Puts files into a sandbox.
pub(super) async fn write<L>(
    tools: &Tools<L>,
    first: admin::WriteFilesRequest,
    outbound: &Outbound,
    requests: &mut Streaming<DataRequest>,
) -> Result<(), Gone> {
    let Some(start) = first.start else {
        return outbound.refuse(Refusal::new(ErrorReason::Invalid, "start: must be given")).await;
    };
    let place = match Place::find(tools, &start.path, start.in_container).await {
        Ok(place) => place,
        Err(refusal) => return outbound.refuse(refusal).await,
    };
    let begun = place.run(move |place| {
        let (sandbox, path) = place.open(true)?;
        let name =
            if start.name == "." { ".".into() } else { from_proto::file_name(&start.name, "start.name")? };
        Ok(Writing::begin(sandbox, path, &name)?)
    });
    let mut writing = match begun.await {
        Ok(writing) => writing,
        Err(refusal) => return outbound.refuse(refusal).await,
    };
    let mut items = first.items;
    loop {
        let taken = place.run(move |_| {
            items.into_iter().try_for_each(|item| writing.take(item))?;
            Ok(writing)
        });
        writing = match taken.await {
            Ok(writing) => writing,
            Err(refusal) => return outbound.refuse(refusal).await,
        };
        if let Some(sum) = writing.sum() {
            let done = admin::WriteFilesResponse { files: sum.files, bytes: sum.bytes };
            return outbound.answer(Answer::WriteFiles(done), true).await;
        }
        // Without an end the operator is gone in the middle: what is not whole is not there.
        match next_ask(requests).await {
            Some(Ask::WriteFiles(more)) => items = more.items,
            Some(_) => {
                return outbound
                    .refuse(Refusal::new(ErrorReason::Invalid, "received a message that is not a file"))
                    .await;
            }
            None => return Err(Gone),
        }
    }
}
