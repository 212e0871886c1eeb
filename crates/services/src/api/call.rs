//! One request: its path, parameters and body, and the state that it reads.

use std::collections::BTreeMap;
use std::sync::Arc;

use percent_encoding::percent_decode_str;
use proffer_client::api::{Incoming, Response};
use proffer_marathon::{PathId, Service, Spec, Version, read_json};
use proffer_types::text::quoted;
use serde_json::Value;

use super::access::Access;
use super::fault::{Fault, Reply};
use crate::{Services, View};

/// Which services a route is about. An id of another kind does not exist there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    App,
    Pod,
    Any,
}

impl Kind {
    pub(super) fn includes(self, spec: &Spec) -> bool {
        self == Self::Any || (self == Self::App) == spec.as_app().is_some()
    }

    pub(super) fn missing(self, id: &PathId) -> Fault {
        let name = match self {
            Self::App => "App",
            Self::Pod => "Pod",
            Self::Any => "Service",
        };
        Fault::missing(name, id)
    }
}

pub(super) struct Call {
    pub services: Services,
    /// The state when the request arrived.
    pub view: Arc<View>,
    pub access: Access,
    pub incoming: Incoming,
    pub now: u64,
    /// Set if the daemon makes this call for a project.
    pub guard: Option<super::projects::steps::Guard>,
    /// In a [rehearsal](Self::rehearsal): the hidden copies of planned secrets, by `ROLE/NAME`.
    pub secret_copies: BTreeMap<String, String>,
    path: String,
    query: Vec<(String, String)>,
}

impl Call {
    pub(super) fn new(services: Services, incoming: Incoming, sight: &proffer_types::Sight) -> Self {
        Self {
            view: services.view(),
            services,
            access: Access::new(sight.caller().clone(), sight.rights().clone()),
            now: crate::now_ms(),
            guard: None,
            secret_copies: BTreeMap::new(),
            path: percent_decode_str(&incoming.request.path).decode_utf8_lossy().into_owned(),
            query: form_urlencoded::parse(incoming.request.query.as_bytes()).into_owned().collect(),
            incoming,
        }
    }

    /// A dry run by the same caller, on the current state and with other parameters.
    pub(super) fn rehearsal(&self, query: Vec<(&str, String)>) -> Self {
        Self {
            services: self.services.clone(),
            view: self.services.view(),
            access: self.access.clone(),
            incoming: Incoming::default(),
            now: self.now,
            guard: None,
            secret_copies: BTreeMap::new(),
            path: "/proffer/v1/dry-run".into(),
            query: query.into_iter().map(|(key, value)| (key.into(), value)).collect(),
        }
    }

    /// HEAD counts as GET; the master drops the body.
    pub(super) fn method(&self) -> &str {
        match self.incoming.request.method.as_str() {
            "HEAD" => "GET",
            method => method,
        }
    }

    pub(super) fn only(&self, method: &str) -> Result<(), Fault> {
        if self.method() == method { Ok(()) } else { Err(Fault::method(method)) }
    }

    /// Without empty segments: clients append absolute ids, as in `/v2/apps//web`.
    pub(super) fn segments(&self) -> Vec<&str> {
        self.path.split('/').filter(|segment| !segment.is_empty()).collect()
    }

    /// Whether a change is only computed, and not committed.
    pub(super) fn is_dry_run(&self) -> bool {
        self.segments().starts_with(&["proffer", "v1", "dry-run"])
    }

    pub(super) fn no_route(&self) -> Fault {
        Fault::new(404, format!("URI not found: {}", quoted(&self.path)))
    }

    pub(super) fn parameters<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.query.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn parameter<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        self.parameters(name).next()
    }

    /// A boolean parameter. Python clients write `True`.
    pub(super) fn flag(&self, name: &str, default: bool) -> Result<bool, Fault> {
        let Some(text) = self.parameter(name) else { return Ok(default) };
        match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err(Fault::new(400, format!("?{name} is {}; use true or false", quoted(text)))),
        }
    }

    /// Whether `?embed=` names `what`, with or without a prefix such as `apps.`.
    pub(super) fn embeds(&self, what: &str) -> bool {
        let mut names = self.parameters("embed").flat_map(|list| list.split(','));
        names.any(|name| name.trim().rsplit('.').next() == Some(what))
    }

    pub(super) fn body(&self) -> Result<Value, Fault> {
        Ok(read_json(&self.incoming.request.body)?)
    }

    pub(super) fn accepts(&self, media_type: &str) -> bool {
        self.incoming.request.header("accept").is_some_and(|accept| accept.contains(media_type))
    }

    /// The services that the caller may see.
    pub(super) fn visible(&self, kind: Kind) -> impl Iterator<Item = &Arc<Service>> {
        let all = self.view.desired.tree().services().values();
        all.filter(move |service| kind.includes(&service.spec) && self.access.sees(service.spec.role()))
    }

    pub(super) fn service(&self, kind: Kind, id: &PathId) -> Result<&Arc<Service>, Fault> {
        self.access.find(self.view.desired.tree(), kind, id)
    }

    /// The stored versions of a service, newest first.
    pub(super) async fn versions(&self, kind: Kind, id: &PathId) -> Result<Vec<Arc<Service>>, Fault> {
        self.service(kind, id)?;
        let mut versions = self.services.versions(id).await?;
        // A service may have had another role before.
        versions.retain(|service| self.access.sees(service.spec.role()));
        Ok(versions)
    }

    pub(super) async fn version(
        &self,
        kind: Kind,
        id: &PathId,
        version: Version,
    ) -> Result<Arc<Service>, Fault> {
        self.service(kind, id)?;
        let found = self.services.version(id, version).await?;
        found
            .filter(|service| self.access.sees(service.spec.role()))
            .ok_or_else(|| Fault::new(404, format!("'{id}' does not exist in version {version}")))
    }

    pub(super) fn finish(&self, reply: Reply) -> Response {
        let leader =
            format!("{}://{}", if self.incoming.https { "https" } else { "http" }, self.incoming.leader);
        reply.unwrap_or_else(|fault| fault.0).with_header("x-marathon-leader", &leader)
    }
}

/// The id that some segments of a path name.
pub(super) fn path_id(segments: &[&str]) -> Result<PathId, Fault> {
    segments.join("/").parse().map_err(|message: String| Fault::rule("/id", message))
}

/// Splits `a/b::verb/more` into the id `/a/b` and the segments `verb`, `more`.
pub(super) fn split_verb<'a>(segments: &[&'a str]) -> Result<(PathId, Vec<&'a str>), Fault> {
    let found = segments.iter().enumerate().find_map(|(at, segment)| Some((at, segment.split_once("::")?)));
    let Some((at, (last, verb))) = found else { return Ok((path_id(segments)?, Vec::new())) };
    Ok((path_id(&[&segments[..at], &[last]].concat())?, [&[verb], &segments[at + 1..]].concat()))
}

pub(super) fn parse_version(text: &str) -> Result<Version, Fault> {
    text.parse().map_err(|message: String| Fault::new(400, message))
}
