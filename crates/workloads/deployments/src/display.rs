//! The records that the CLI and the dashboard show.

use proffer_marathon::status::{self, Cause, DeploymentState, Progress, Status};
use proffer_marathon::{PathId, Spec};

use crate::assess::{Assessment, Member, Mode, assess};
use crate::explain::explain_assessed;
use crate::instance::Fitness;
use crate::shortfall::survey;
use crate::{Actual, Deployment, Desired, State};

/// How long a service waits for offers that should fit before its status says so.
const OFFER_WAIT_MS: u64 = 10_000;

/// A service's state in one word.
pub fn status(desired: &Desired, actual: &Actual, id: &PathId, now: u64) -> Status {
    status_of(actual, &assess(desired, actual, id, now), now)
}

fn is_running(member: &Member) -> bool {
    member.instance.state() == State::Running && !member.instance.silent
}

fn status_of(actual: &Actual, service: &Assessment, now: u64) -> Status {
    let starved = service.wants.iter().any(|want| {
        let since_ms =
            actual.waiting.get(&want.key()).map(|it| it.offers.last_used_ms.unwrap_or(it.since_ms));
        since_ms.is_some_and(|since_ms| now >= since_ms + OFFER_WAIT_MS) || survey(want, actual).is_err()
    });
    let running = service.count(|member| is_running(member) && !member.ending);
    match service.mode {
        _ if service.is_moving() => Status::Running,
        _ if !service.delayed.is_empty() => Status::Delayed,
        _ if starved || service.residents.obstacles.iter().any(|it| it.help.is_some()) => Status::Waiting,
        Mode::Paused | Mode::Held
            if service.size() > 0 && service.members.is_empty() && service.wants.is_empty() =>
        {
            Status::Idle
        }
        _ if service.change.is_some() || !service.wants.is_empty() => Status::Deploying,
        _ if service.matching == Some(0) && service.target.is_some_and(|it| it.spec.instances() > 0) => {
            Status::Idle
        }
        _ if service.size() <= service.succeeded => Status::Suspended,
        _ if running + service.succeeded >= service.size() => Status::Running,
        _ if service.count(|member| member.is_unknown()) + running >= service.size() => Status::Waiting,
        _ => Status::Deploying,
    }
}

/// A service's row in a list. `None` if it does not exist and is not being removed.
pub fn summary(desired: &Desired, actual: &Actual, id: &PathId, now: u64) -> Option<status::Service> {
    let definition = desired.last_known(id)?;
    let spec = &definition.spec;
    let service = assess(desired, actual, id, now);
    let explanation = explain_assessed(desired, actual, &service, now);
    let resources = spec.resources();
    Some(status::Service {
        id: id.to_string(),
        kind: if spec.as_pod().is_some() { "pod" } else { "app" }.into(),
        status: status_of(actual, &service, now),
        role: spec.role().into(),
        instances: service.size(),
        running: service.count(is_running),
        healthy: service.count(|member| is_running(member) && member.fitness > Fitness::Unchecked),
        unhealthy: service.count(|member| member.fitness == Fitness::Unhealthy),
        has_health_checks: spec.has_health_checks(),
        cpus_milli: resources.milli_cpus,
        mem_bytes: resources.mem_bytes,
        disk_bytes: resources.disk_bytes,
        image: match spec {
            Spec::App(app) => app.docker().map(|docker| docker.image.clone()),
            Spec::Pod(pod) => pod.containers.iter().find_map(|it| it.image.as_ref()).map(|it| it.id.clone()),
        },
        version: definition.version.to_string(),
        deployment: desired.deployment_of(id).map(|deployment| deployment.id.clone()),
        scaling: crate::explain::scaling(&service),
        only_host: service.only_host(),
        set: spec.labels().get(proffer_marathon::labels::SET).cloned(),
        part_of: spec.settings().project.clone(),
        never_fits: explanation.cause == Cause::NoAgentFits && !explanation.ever,
        waiting: (explanation.cause != Cause::None).then_some(explanation.message),
    })
}

/// How far a deployment is. The counts of one that has ended are those of its services now.
pub fn progress(desired: &Desired, actual: &Actual, deployment: &Deployment, now: u64) -> status::Deployment {
    let running = desired.deployment(&deployment.id).is_some();
    let ended = desired.ended().rfind(|ended| !running && ended.deployment.id == deployment.id);
    let reason = ended.and_then(|ended| ended.failure.clone());
    let state = match ended {
        Some(_) if reason.is_some() => DeploymentState::Failed,
        Some(_) => DeploymentState::Succeeded,
        None if deployment.paused => DeploymentState::Paused,
        None if desired.promotable(deployment, actual, now).is_ok() => DeploymentState::AwaitingPromotion,
        None => DeploymentState::Running,
    };
    let services = deployment.changes.iter().map(|(id, change)| {
        let service = assess(desired, actual, id, now);
        let explanation = explain_assessed(desired, actual, &service, now);
        Progress {
            id: id.to_string(),
            action: change.action.name().into(),
            target: service.size(),
            new: service.count(|member| member.current && member.is_active()),
            good: service.good_new,
            old: service.count(|member| !member.current && !member.lost),
            explanation: status::Explanation { agents: Vec::new(), more_agents: 0, ..explanation },
        }
    });
    let steps = deployment.step_count();
    status::Deployment {
        id: deployment.id.clone(),
        state,
        reason,
        version: deployment.version.to_string(),
        started_ms: deployment.started_ms,
        author: deployment.author.clone(),
        step: (deployment.current_step() + 1).min(steps) as u32,
        steps: steps as u32,
        services: services.collect(),
    }
}
