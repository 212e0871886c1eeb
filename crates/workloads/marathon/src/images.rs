//! The images of a service, and what their tags meant when it first ran.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Service, Spec};

/// Belongs to a configuration, so that its later instances and a rollback get the same images.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Digests {
    /// As `sha256:…`, by the container's name. An app's is empty.
    pub by_container: BTreeMap<String, String>,
    /// After a rollback, they also bind containers that otherwise resolve their tag at each launch.
    pub is_restored: bool,
}

impl Digests {
    /// Whether none is known.
    pub fn is_empty(&self) -> bool {
        self.by_container.is_empty()
    }
}

/// A container whose image is named by a tag, which can move.
#[derive(Clone, Copy, Debug)]
pub struct Tag<'a> {
    /// Its name in a pod; empty in an app.
    pub container: &'a str,
    /// The reference as written.
    pub image: &'a str,
    /// Whether the definition asks to follow the tag.
    pub always_pulls: bool,
}

impl Spec {
    /// Leaves out images that are named by a digest or a path.
    pub fn tags(&self) -> impl Iterator<Item = Tag<'_>> {
        let of_app = self.as_app().and_then(|app| app.docker()).map(|it| Tag {
            container: "",
            image: &it.image,
            always_pulls: it.force_pull_image,
        });
        let of_pod = self.as_pod().into_iter().flat_map(|pod| &pod.containers).filter_map(|it| {
            let image = it.image.as_ref()?;
            Some(Tag { container: &it.name, image: &image.id, always_pulls: image.force_pull == Some(true) })
        });
        of_app.into_iter().chain(of_pod).filter(|it| !it.image.contains('@') && !it.image.contains(":/"))
    }
}

impl Service {
    /// The digest that is stored for a container.
    pub fn digest(&self, container: &str) -> Option<&String> {
        self.digests.by_container.get(container)
    }

    /// Whether a container is known to have run different images in the two versions.
    pub fn has_other_image(&self, other: &Service) -> bool {
        self.digests.by_container.iter().any(|(name, own)| other.digest(name).is_some_and(|it| it != own))
    }

    /// As `IMAGE@sha256:…`, for each tag whose digest is known.
    pub fn resolved_images(&self) -> Vec<String> {
        self.spec
            .tags()
            .filter_map(|it| Some(format!("{}@{}", it.image, self.digest(it.container)?)))
            .collect()
    }
}
