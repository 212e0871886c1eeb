//! `proffer cluster`

use std::time::Duration;

use proffer_client::orders::SetSettingRequest;
use proffer_client::scaling::{self, ScaleClusterRequest};
use proffer_records::{ClusterSetting, Scaling};
use proffer_types::network::encryption::State;
use proffer_types::settings::{DEFAULT, Name};
use proffer_types::states::ScalingState;

use super::Cluster;
use crate::args::Format;
use crate::args::cluster::ClusterVerb;
use crate::fail::{Code, Failure};
use crate::render::text::clean;
use crate::render::{Out, tell};

/// How often the progress is read.
const POLL: Duration = Duration::from_millis(200);

/// The value of `acme-ca` names a file.
fn with_file_read(name: &str, value: String) -> Result<String, Failure> {
    if name != Name::AcmeCa.name() || value == DEFAULT || value.contains("-----BEGIN") {
        return Ok(value);
    }
    std::fs::read_to_string(&value).map_err(|error| {
        Failure::new(Code::Usage, format!("cannot read {}: {error}", clean(&value)))
            .next("name a PEM file with the CA's certificate")
    })
}

pub(crate) async fn cluster(cluster: &Cluster, verb: ClusterVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        ClusterVerb::Scale { agents, deadline, detach } => {
            let drain_deadline_ms = Some(u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX));
            scale(cluster, ScaleClusterRequest { agents: Some(agents), drain_deadline_ms }, detach, out).await
        }
        ClusterVerb::Settings => {
            out.list(&Vec::from_iter(cluster.admin.settings().await?.into_iter().map(ClusterSetting::from)))
        }
        ClusterVerb::Set { name, value } => {
            let mut request = SetSettingRequest::default();
            (request.name, request.value) = (name.clone(), with_file_read(&name, value.clone())?);
            cluster.admin.order(request).await?;
            if name == Name::NetworkEncryption.name() {
                let is_on = Name::NetworkEncryption.normalize(&value).is_ok_and(|it| it == "true");
                let wanted = if is_on { State::On } else { State::Off };
                let setting = super::encryption::follow(cluster, wanted, out).await?;
                return out.said(&setting, &crate::render::setting::traffic(wanted.name()));
            }
            let stored = cluster.admin.settings().await?.into_iter().find(|setting| setting.name == name);
            let setting = ClusterSetting::from(stored.unwrap_or_default());
            setting.warning.iter().for_each(|warning| tell!("warning: {}", clean(warning)));
            if name == Name::AcmeDomains.name() {
                super::certificate::warn_of_unassigned(cluster, &setting.value).await;
            }
            out.said(&setting, &format!("{name} is now {}", crate::render::setting::value(&setting)))
        }
        ClusterVerb::Scaling => {
            let state = Scaling::from(scaling::state(&cluster.admin).await?);
            let mut text = summary(&state);
            if let Some([min, max]) = state.autoscale {
                text += &format!("\nautoscaling keeps {min} to {max} agents");
            }
            if !state.machines.is_empty() {
                let rows =
                    state.machines.iter().map(|it| vec![clean(&it.name).into(), clean(&it.state).into()]);
                text += &format!("\n\n{}", out.table(&["MACHINE", "STATE"], &[], rows.collect()));
            }
            // The error of a failed operation has them already, but only for administrators.
            let advice = kept(&state).filter(|line| !text.contains(line.as_str())).collect::<Vec<_>>();
            text.extend(advice.iter().map(|line| format!("\n{line}")));
            out.said(&state, &text)
        }
        ClusterVerb::LocalProvider { dir, action } => super::dev::machines::provide(&dir, action, out).await,
    }
}

async fn scale(
    cluster: &Cluster,
    request: ScaleClusterRequest,
    detach: bool,
    out: &Out,
) -> Result<(), Failure> {
    let mut state = Scaling::from(scaling::scale(&cluster.admin, request).await?);
    let mut shown = String::new();
    while !detach && state.state == ScalingState::Scaling {
        if !out.is_quiet() && !state.activity().is_empty() && summary(&state) != shown {
            shown = summary(&state);
            tell!("{shown}");
        }
        tokio::time::sleep(POLL).await;
        state = scaling::state(&cluster.admin).await?.into();
        // A new leader does not know the target.
        if state.target.is_none() {
            state = scaling::scale(&cluster.admin, request).await?.into();
        }
        if state.target != request.agents {
            let what =
                format!("another request has changed the target to {}", state.target.unwrap_or_default());
            return Err(Failure::new(Code::Conflict, what).next("follow it with `proffer cluster scaling`"));
        }
    }
    if state.error.is_none() {
        if !out.is_quiet() {
            kept(&state).for_each(|line| tell!("warning: {line}"));
        }
        return out.said(&state, &summary(&state));
    }
    if out.format() != Format::Table {
        out.document(&state)?;
    }
    let next = "`proffer agent list` shows the agents; the command is safe to repeat";
    Err(Failure::new(Code::Failed, summary(&state)).next(next))
}

/// Why machines were not deleted, one line for each cause.
fn kept(state: &Scaling) -> impl Iterator<Item = String> {
    state.kept().into_iter().map(|line| clean(&line))
}

fn summary(state: &Scaling) -> String {
    let agents = |count: u64| format!("{count} agent{}", if count == 1 { "" } else { "s" });
    let goal = state
        .target
        .map_or_else(|| "removing drained machines".into(), |n| format!("scaling to {}", agents(n)));
    match (ScalingState::from_name(&state.state), &state.error, state.activity()) {
        (Some(ScalingState::NoProvider), ..) => {
            "the leader has no provider: see the master setting `provider`".into()
        }
        (_, Some(error), _) => format!("{goal} failed: {}", clean(error)),
        (Some(ScalingState::Scaling), _, activity) if activity.is_empty() => goal,
        (Some(ScalingState::Scaling), _, activity) => format!("{goal}: {activity}"),
        _ => format!("the cluster has {}", agents(state.agents)),
    }
}
