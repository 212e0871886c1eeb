//! Checks what a task refers to on this node, so that its predecessor is not stopped in vain. Starts nothing.

use std::path::Path;
use std::sync::Arc;

use proffer_containerizer::{ImageFiles, InstanceId, Mounted, Options};
use proffer_images::Image;
use proffer_types::container::{SANDBOX_DIR, UserNamespace, VolumeSource};
use proffer_types::record::{LaunchOrder, TaskSpec};
use proffer_types::{AgentId, CellTag, FrameworkId, LaunchId, Role, TaskId};
use proffer_wire::admin::v1::InspectImageRequest;

use super::{Files, Images, Makers, Names, OfImage, Unmade};
use crate::core::{Place, container_spec};
use crate::data::images::Held;

pub(crate) struct Preflight {
    images: Arc<Images>,
    files: Arc<Files>,
    options: Option<Arc<Options>>,
}

impl Makers {
    pub(crate) fn preflight(&self) -> Preflight {
        Preflight { images: self.images(), files: self.files.clone(), options: self.options.clone() }
    }
}

impl Preflight {
    /// Why the task would not start. `request` has its role and its registry credentials.
    pub(crate) async fn check(&self, mut request: InspectImageRequest, task: Arc<TaskSpec>) -> Vec<String> {
        let (mut problems, mut root, container) = (Vec::new(), None, &task.container);
        let mut accounts = task.user.split(':').chain(task.options.groups.iter().map(String::as_str));
        // Only an image's layers have its user database.
        let needs_layers = accounts.any(|it| it != "root" && !it.bytes().all(|byte| byte.is_ascii_digit()));
        let mounted = container.volumes.iter().filter_map(|it| match &it.source {
            VolumeSource::Image(name) => Some(name),
            _ => None,
        });
        let names = Vec::from_iter(mounted.chain([&container.image]).filter(|it| !it.is_empty()));
        for name in names {
            request.image.clone_from(name);
            let is_root = *name == container.image;
            match Box::pin(self.image(&request, is_root && needs_layers)).await {
                Ok(found) => root = found.filter(|_| is_root),
                Err(why) => problems.push(format!("the image {name}: {why}")),
            }
        }
        for download in &container.downloads {
            problems.extend(Box::pin(self.files.probe(download)).await.map(|why| why.to_string()));
        }
        let (order, options) =
            (order(Role::new(&request.role).unwrap_or_default(), task), self.options.clone());
        let local = move || Some(objections(&order, root.as_ref().map(|(image, _)| image), &*options?));
        problems.extend(tokio::task::spawn_blocking(local).await.ok().flatten().unwrap_or_default());
        problems
    }

    /// `None` if the image exists, but is not on this node.
    async fn image(
        &self,
        request: &InspectImageRequest,
        pulls: bool,
    ) -> Result<Option<(Image, Held)>, Unmade> {
        let (store, name) = self.images.open_for(request).await?;
        let (pinned, _) = store.pin_or_cached(&name).await?;
        let hold = Held::new(&store, pinned.image)?;
        Ok(match store.image(pinned.image).filter(|_| store.permits(&pinned.name, pinned.image)) {
            Some(image) => Some((image, hold)),
            None if pulls => Some((store.pull(&pinned.name, pinned.image, |_| {}).await?, hold)),
            None => store.inspect(&pinned.name).await.map(|_| None)?,
        })
    }
}

fn objections(order: &LaunchOrder, image: Option<&Image>, options: &Options) -> Vec<String> {
    let place = Place {
        agent: AgentId(0),
        address: None,
        cell: CellTag(0),
        sandbox: Path::new(SANDBOX_DIR),
        group: None,
        executor_socket: None,
    };
    let mut spec = container_spec(order, InstanceId(0), place);
    match image.map(|it| OfImage::read(order, it, &Names::default())) {
        Some(Ok(read)) => spec = read.complete(order, spec, Mounted::default()),
        Some(Err(why)) => return vec![why.to_string()],
        None if spec.container.image.is_empty() => {}
        // The node's users say nothing about those of an image.
        None => (spec.image, spec.container.users) = (Some(ImageFiles::default()), UserNamespace::Private),
    }
    options.objections(&spec)
}

fn order(role: Role, spec: Arc<TaskSpec>) -> LaunchOrder {
    let (agent_seq, framework_user, env, array, group, kind, assignment) = Default::default();
    let task_id = TaskId::new("preflight").expect("it is a valid id");
    let (launch, framework, resources) = (LaunchId(0), FrameworkId(0), spec.resources.clone());
    LaunchOrder {
        agent_seq,
        launch,
        framework,
        task_id,
        role,
        spec,
        framework_user,
        resources,
        env,
        array,
        group,
        kind,
        assignment,
    }
}
