//! Services on other pages than their own: deployments, versions, certificates and the search.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_marathon::Version;
use proffer_marathon::preview::Field;
use proffer_marathon::status::{Certificate, Deployment, Service};
use proffer_pages::data::{Frame, Matches};
use proffer_pages::{self as html, Comparison, Page};
use proffer_types::ErrorReason;
use serde::Deserialize;
use tokio::time::timeout;

use super::query::invalid;
use super::service_pages::{ServiceList, VersionList, api_path, detail, get, may_act, sentences};
use super::session::field;
use super::{Connection, Fault, Web, background, gather};

/// How long a page that is not about services waits for them.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
struct DeploymentList {
    deployments: Vec<Deployment>,
}

#[derive(Deserialize)]
struct FieldList {
    fields: Vec<Field>,
}

#[derive(Deserialize)]
struct CertificateList {
    certificates: Vec<Certificate>,
}

/// `/ui/backups`.
pub(super) async fn backups(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    filter: String,
) -> Result<Page, Fault> {
    let (status, problem) = match get(web, connection, "/backups/status").await {
        Ok(status) => (status, String::new()),
        Err(Fault::Problem(problem)) => (Default::default(), sentences(&problem)),
        Err(other) => return Err(other),
    };
    background::run(move || html::backups(&frame, &status, &filter, &problem)).await
}

/// `/ui/certificates`.
pub(super) async fn certificates(web: &Web, connection: &Connection, frame: Frame) -> Result<Page, Fault> {
    let (all, problem) = match get::<CertificateList>(web, connection, "/certificates").await {
        Ok(list) => (list.certificates, String::new()),
        Err(Fault::Problem(problem)) => (Vec::new(), sentences(&problem)),
        Err(other) => return Err(other),
    };
    background::run(move || html::certificates(&frame, &all, &problem)).await
}

/// `/ui/deployments`.
pub(super) async fn deployments(web: &Web, connection: &Connection, frame: Frame) -> Result<Page, Fault> {
    let (all, problem) = match get::<DeploymentList>(web, connection, "/deployments?ended=true").await {
        Ok(list) => (list.deployments, String::new()),
        Err(Fault::Problem(problem)) => (Vec::new(), sentences(&problem)),
        Err(other) => return Err(other),
    };
    let frame = Frame { may_act: may_act(connection, None), ..frame };
    background::run(move || html::deployments(&frame, &all, &problem)).await
}

/// `/ui/service-versions`. By default it compares the current version with the one before.
pub(super) async fn versions(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    query: &str,
) -> Result<Page, Fault> {
    let service = detail(web, connection, &field(query.as_bytes(), "service")).await?.service;
    let path = api_path(&service.id)?;
    let versions = get::<VersionList>(web, connection, &format!("{path}::versions")).await?.versions;
    let chosen = |name: &'static str, default: &str| match field(query.as_bytes(), name).as_str() {
        "" => Ok(default.to_owned()),
        given => given.parse::<Version>().map(|it| it.to_string()).map_err(|why| invalid(name, &why)),
    };
    let to = chosen("to", &service.version)?;
    let from = chosen("from", versions.iter().map(|it| &it.version).find(|it| **it < to).unwrap_or(&to))?;
    let fields = get::<FieldList>(web, connection, &format!("{path}::diff/{from}/{to}")).await?.fields;
    let frame = Frame { may_act: may_act(connection, Some(&service.role)), ..frame };
    Ok(html::comparison(&frame, &Comparison { service: service.id, versions, from, to, fields }))
}

/// The services, or why they cannot be read. A cluster without `proffer-services` has none.
async fn all(web: &Web, connection: &Connection) -> Result<Vec<Service>, String> {
    match timeout(PATIENCE, Box::pin(get::<ServiceList>(web, connection, "/services"))).await {
        Ok(Ok(list)) => Ok(list.services),
        Ok(Err(Fault::Problem(problem))) if problem.reason == ErrorReason::NoSuchService => Ok(Vec::new()),
        Ok(Err(Fault::Problem(problem))) => Err(sentences(&problem)),
        _ => Err("proffer-services did not respond in time.".into()),
    }
}

/// The services and the Compose projects whose id contains `q`, which is in lower case.
pub(super) async fn search(web: &Web, connection: &Connection, q: &str) -> (Matches, Matches) {
    let all = if q.is_empty() { Vec::new() } else { all(web, connection).await.unwrap_or_default() };
    let matches = |ids: BTreeSet<&str>| {
        gather::first_matches(ids.into_iter().filter(|id| id.contains(q)).map(|id| (id.to_owned(), id)))
    };
    let projects =
        all.iter().filter(|it| it.part_of.is_some()).filter_map(|it| Some(it.id.rsplit_once('/')?.0));
    (matches(all.iter().map(|it| it.id.as_str()).collect()), matches(projects.collect()))
}
