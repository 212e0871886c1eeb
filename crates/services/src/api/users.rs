//! `/proffer/v1/used-by/KIND`: the stored definitions that refer to each secret, network or volume.
//! The masters know only tasks, and would let these be removed under an idle job or a suspended service.

use std::collections::{BTreeMap, BTreeSet};

use proffer_client::networks::admits;
use proffer_marathon::Spec;
use proffer_packages::plan::{Installation, Survey};
use proffer_types::Role;
use proffer_types::settings::{Name, Setting};
use serde_json::json;

use super::call::Call;
use super::fault::{Fault, Reply, ok};
use super::references::Workload;
use crate::task_spec;

/// A user's title, its role, and the names that it refers to.
type User = (String, String, Vec<String>);

/// Lists only objects in the caller's roles. Users that the caller may not view are counted, not named.
pub(super) async fn route(call: &Call, kind: &str) -> Reply {
    call.only("GET")?;
    let users = match kind {
        "secrets" => secrets(call).await?,
        "networks" => networks(call).await?,
        "volumes" => volumes(call),
        _ => return Err(call.no_route()),
    };
    let mut all = BTreeMap::<_, [BTreeSet<&String>; 2]>::new();
    let is_own = |name: &&String| kind == "networks" || call.access.changes(role_of(name));
    for (title, role, names) in &users {
        for name in names.iter().filter(is_own) {
            all.entry(name).or_default()[usize::from(!call.access.sees(role))].insert(title);
        }
    }
    let all = all.into_iter().map(|(name, [visible, hidden])| {
        let rest = (!hidden.is_empty()).then(|| format!("{} that you may not view", hidden.len()));
        (name, Vec::from_iter(visible.into_iter().cloned().chain(rest)))
    });
    ok(&json!({"used_by": BTreeMap::from_iter(all)}))
}

fn role_of(name: &str) -> &str {
    name.rsplit_once('/').unwrap_or_default().0
}

/// Includes the earlier definitions that instances and runs still have, and the later ones of rollouts.
fn users(
    call: &Call,
    of_spec: impl Fn(&Spec) -> Vec<String>,
    of_package: impl Fn(&Installation) -> Vec<String>,
) -> Vec<User> {
    let user = |title, spec: &Spec| (title, spec.role().to_owned(), of_spec(spec));
    let desired = &call.view.desired;
    let earlier = desired
        .earlier_configurations()
        .map(|it| &it.spec)
        .filter(|it| desired.tree().get(it.id()).is_some());
    let services = desired.tree().services().values().map(|it| &it.spec).chain(earlier);
    let mut all = Vec::from_iter(services.map(|it| user(format!("service {}", it.id()), it)));
    for job in call.services.jobs.snapshot().jobs.all() {
        let of_runs = job.active.iter().filter_map(|run| Some(&run.definition.as_ref()?.meaning().ok()?.0));
        all.extend(
            of_runs.chain(super::projects::spec_of(job)).map(|it| user(format!("job {}", job.id()), it)),
        );
    }
    for (group, revision) in call.view.projects.all() {
        all.extend(
            revision.pending().map(|it| user(format!("the rollout of {}", revision.title(group)), it)),
        );
    }
    for it in call.services.packages.snapshot().installations.values().filter(|it| !it.is_uninstalled()) {
        all.push((format!("package {}", it.name), it.role.clone(), of_package(it)));
    }
    all
}

async fn secrets(call: &Call) -> Result<Vec<User>, Fault> {
    let of_spec = |spec: &Spec| {
        task_spec::needs(spec)
            .unwrap_or_default()
            .secrets
            .iter()
            .map(|(role, name)| format!("{role}/{name}"))
            .collect()
    };
    let mut all =
        users(call, of_spec, |package| Workload::of_package(package).secrets().into_iter().collect());
    let settings = call.services.jobs.admin.settings().await.map_err(|why| Fault::new(503, why))?;
    for row in settings.into_iter().filter(|it| it.name == Name::EdgeCertificate.name()) {
        let setting = Setting { set: row.set, imported: row.imported };
        all.extend(
            setting
                .value()
                .map(|it| (format!("the cluster setting {}", row.name), role_of(it).into(), vec![it.into()])),
        );
    }
    Ok(all)
}

/// By `TEAM/NAME`.
async fn networks(call: &Call) -> Result<Vec<User>, Fault> {
    let mut all =
        call.networks().await.ok_or_else(|| Fault::new(503, "cannot list the networks; try again"))?;
    all.retain(|it| it.roles.iter().all(|role| call.access.changes_networks(role)));
    let resolve = |name: Option<&str>, role: &str| {
        let role = Role::new(role).unwrap_or_default();
        let joined = all.iter().filter(|it| name == Some(&it.name) && admits(it, &role));
        Vec::from_iter(joined.map(|it| format!("{}/{}", it.team, it.name)))
    };
    Ok(users(call, |it| resolve(it.network(), it.role()), |it| resolve(it.network.as_deref(), &it.role)))
}

fn volumes(call: &Call) -> Vec<User> {
    let (view, packages) = (&call.view, call.services.packages.snapshot());
    let of_spec = |spec: &Spec| {
        let own =
            proffer_deployments::volumes(&view.desired, &view.actual, spec.id(), spec.role()).into_iter();
        let claimed =
            own.filter(|(owner, volume, _)| spec.claims().any(|it| owner.volume(it) == volume.name));
        claimed.map(|(_, it, _)| it.name.clone()).chain(spec.mounts().map(|(name, _)| name)).collect()
    };
    users(call, of_spec, |it| {
        let pods = Survey::new(it, &packages.actual, call.now).describe(&|agent| view.agent_text(agent)).pods;
        pods.into_iter().filter_map(|pod| pod.volume).collect()
    })
}
