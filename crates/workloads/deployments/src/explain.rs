//! Why a service is not at its target: one cause, the first that holds.

use proffer_marathon::status::{Cause, Explanation};
use proffer_marathon::{PathId, Service, Spec, Version};

use crate::assess::{Assessment, Member, Mode, assess, forbids_overlap};
use crate::changes::some_of;
use crate::desired::Suspect;
use crate::instance::Fitness;
use crate::order::blockers;
use crate::resident::Vacancy;
use crate::shortfall::{ever_fits, lower_floor, survey};
use crate::{Action, Actual, AgentId, Desired, Route, Want};

/// Explains why a service is waiting. The cause is `None` if it is at its target or does not exist.
pub fn explain(desired: &Desired, actual: &Actual, id: &PathId, now: u64) -> Explanation {
    let service = assess(desired, actual, id, now);
    let mut explanation = explain_assessed(desired, actual, &service, now);
    let pin = service.pin_note().filter(|_| explanation.cause == Cause::None);
    let sharing =
        service.sharing_note().filter(|_| matches!(explanation.cause, Cause::None | Cause::NoAgentFits));
    let anonymous = anonymous_note(&service)
        .filter(|_| matches!(explanation.cause, Cause::None | Cause::AgentUnreachable | Cause::Volume));
    for note in scaling(&service)
        .into_iter()
        .chain(pin)
        .chain(sharing)
        .chain(anonymous)
        .chain(service.drain_note())
        .chain(service.move_note())
        .chain(service.target.and_then(|it| overlap(it, actual)))
    {
        append(&mut explanation, &note);
    }
    explanation
}

/// Says so if an unreachable instance was replaced, although the service must not have an additional one.
pub fn overlap(service: &Service, actual: &Actual) -> Option<String> {
    let instances = || actual.instances(service.id()).filter(|it| !it.state().is_terminal());
    let host = actual.cluster().host(instances().find(|it| it.unreachable_ms().is_some())?.agent);
    (forbids_overlap(&service.spec) && instances().count() > service.spec.instances() as usize)
        .then(|| format!("The unreachable instance on {host} may still run beside its replacement."))
}

fn append(explanation: &mut Explanation, note: &str) {
    let stop = if explanation.message.ends_with('.') { "" } else { "." };
    explanation.message += &format!("{stop} {note}");
}

/// What sets the number of instances, unless the user does.
pub(crate) fn scaling(service: &Assessment) -> Option<String> {
    let size = service.target?.spec.instances();
    match service.matching {
        _ if size == 0 => service.desired.size_before_teardown(service.id).map(|count| {
            format!("Suspended by a teardown; resume it with `proffer service scale {} {count}`.", service.id)
        }),
        _ if service.succeeded > 0 => Some(format!(
            "{} exited with code 0; `proffer service restart {}` runs it again.",
            counted(service.succeeded, "instance"),
            service.id
        )),
        Some(count) if count > size => {
            Some(format!("One instance per agent, limited to {size} of {count} matching agents."))
        }
        Some(count) => Some(format!("One instance per agent, on {}.", counted(count, "matching agent"))),
        None => service.actual.scaling.get(service.id).cloned(),
    }
}

/// A duration in its largest units, such as `1m 30s`.
pub(crate) fn duration(ms: u64) -> String {
    match ms.div_ceil(1000) {
        _ if ms < 1000 => format!("{ms}ms"),
        seconds @ ..60 => format!("{seconds}s"),
        seconds if seconds.is_multiple_of(60) => format!("{}m", seconds / 60),
        seconds => format!("{}m {}s", seconds / 60, seconds % 60),
    }
}

pub(crate) fn time_of_day(ms: u64) -> String {
    Version(ms).to_string().get(11..19).unwrap_or_default().to_owned()
}

fn counted(count: u32, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn because(cause: Cause, message: String, since_ms: Option<u64>, would_help: Option<String>) -> Explanation {
    let since = since_ms.map(|ms| Version(ms).to_string());
    Explanation { cause, message, since, would_help, ever: true, ..Explanation::default() }
}

pub(crate) fn explain_assessed(
    desired: &Desired,
    actual: &Actual,
    service: &Assessment,
    now: u64,
) -> Explanation {
    let it = Explainer { desired, actual, service, now };
    let found = (it.deployment())
        .or_else(|| it.volume())
        .or_else(|| it.backoff())
        .or_else(|| it.unfit())
        .or_else(|| service.wants.first().map(|want| it.placement(want)))
        .or_else(|| it.transition())
        .filter(|_| !service.is_moving() || service.good_new < service.size());
    let mut explanation =
        found.unwrap_or_else(|| because(Cause::None, "It is at its target.".into(), None, None));
    let is_stuck = matches!(explanation.cause, Cause::Backoff | Cause::NoAgentFits);
    if let Some(note) = service.pin_note().map_or_else(|| it.avoided(), |note| is_stuck.then_some(note)) {
        append(&mut explanation, &note);
    }
    let good = service.count(|member| member.current && member.is_good() && !member.draining);
    Explanation {
        service: service.id.to_string(),
        missing: service.size().saturating_sub(good),
        ..explanation
    }
}

/// An image's `VOLUME` ties a service to its agent although its file has no volume.
fn anonymous_note(service: &Assessment) -> Option<String> {
    let spec = &service.target?.spec;
    let is_only_tie =
        spec.mounts().next().is_none() && !spec.is_pinned() && spec.claims().all(|it| it.is_anonymous());
    let path = spec.claims().next().filter(|_| is_only_tie)?.path;
    Some(format!(
        "Its anonymous volume at {path} ties it to one agent; if that holds no data, list the path under tmpfs."
    ))
}

struct Explainer<'a> {
    desired: &'a Desired,
    actual: &'a Actual,
    service: &'a Assessment<'a>,
    now: u64,
}

impl<'a> Explainer<'a> {
    fn deployment(&self) -> Option<Explanation> {
        let service = self.service;
        if service.mode == Mode::Held {
            let reason = self.desired.facts.get(service.id)?.held.as_ref()?;
            let message =
                format!("Its deployment {reason}. Instances that die are replaced, but none is upgraded.");
            let help = "a new deployment: add, scale, restart or roll back the service";
            return Some(because(Cause::Held, message, None, Some(help.into())));
        }
        let (deployment, change) = service.change?;
        let (id, since) = (&deployment.id, Some(deployment.since_ms));
        match service.mode {
            Mode::Paused => {
                let help = format!("POST /service/marathon/proffer/v1/deployments/{id}/resume");
                Some(because(Cause::Paused, format!("Deployment {id} is paused."), None, Some(help)))
            }
            Mode::Canary(count) if service.good_new >= count => {
                let message =
                    format!("Waiting for promotion, with {} running.", counted(count, "new instance"));
                Some(because(
                    Cause::Promotion,
                    message,
                    since,
                    Some(format!("proffer deployment promote {id}")),
                ))
            }
            Mode::Blocked => {
                // A stage can have thousands of services, so only some are examined. Those of other roles are not
                // named, because the reader may not be allowed to see them.
                let running = |id: &&PathId| {
                    deployment.changes.get(*id).is_some_and(|it| it.stage == deployment.reached)
                };
                let own = service
                    .target
                    .map_or(&[][..], |target| target.spec.dependencies())
                    .iter()
                    .filter(running);
                let stage = own.chain(deployment.running().map(|(id, _)| id));
                let stage = stage.take(if change.stage > deployment.reached { 16 } else { 0 });
                let late = stage.filter(|id| !assess(self.desired, self.actual, id, self.now).is_at_target());
                let mut first: Vec<&PathId> = blockers(self.desired, change).chain(late).collect();
                first.retain(|id| self.desired.unfinished(id).is_some_and(|(_, it)| it.role == change.role));
                if let Some(spec) =
                    service.target.map(|it| &it.spec).filter(|it| it.settings().project.is_some())
                    && first.iter().any(|id| spec.dependencies().contains(id))
                {
                    first.retain(|id| spec.dependencies().contains(id));
                }
                first.sort();
                first.dedup();
                let stopping =
                    |id: &&PathId| deployment.changes.get(*id).is_some_and(|it| it.action == Action::Stop);
                let message = match &first[..] {
                    [] => "Waiting for other services, which must be deployed first.".into(),
                    ids if ids.iter().all(stopping) => {
                        format!("Waiting for {}, which must stop first.", some_of(ids))
                    }
                    ids => format!("Waiting for {}, which must be deployed first.", some_of(ids)),
                };
                let help =
                    first.first().map(|id| format!("whatever `proffer service explain {id}` suggests"));
                Some(because(Cause::Dependency, message, since, help))
            }
            _ => None,
        }
    }

    fn volume(&self) -> Option<Explanation> {
        let (first, rest) = self.service.residents.obstacles.split_first()?;
        let more = if rest.is_empty() {
            String::new()
        } else {
            format!(" {} instances wait in all.", rest.len() + 1)
        };
        Some(because(first.cause, format!("{}{more}", first.message), None, first.help.clone()))
    }

    fn backoff(&self) -> Option<Explanation> {
        let (_, delay) = self.service.delayed.first()?;
        let last = self.desired.last_failure(self.service.id)?;
        let message = format!(
            "Failed{}{}: {}. The next launch is at {} UTC, after {}.",
            if last.host.is_empty() { "" } else { " on " },
            last.host,
            if last.message.is_empty() { last.state.name() } else { last.message.trim_end_matches('.') },
            time_of_day(delay.until_ms),
            counted(delay.failures, "failure"),
        );
        let help =
            format!("a fix for that failure; `proffer service logs {}` shows the output", self.service.id);
        Some(because(Cause::Backoff, message, Some(last.at_ms), Some(help)))
    }

    /// Names the agents on which the service keeps failing, unless it fails on all.
    fn avoided(&self) -> Option<String> {
        let avoided = self.desired.avoided(self.service.target?, self.now);
        let named = |(id, Suspect { failures, .. }): (&AgentId, &Suspect)| {
            Some(format!("{} ({failures} times)", self.actual.agent(*id)?.host))
        };
        let hosts: Vec<String> = avoided.iter().filter_map(named).collect();
        let which = if avoided.values().any(Suspect::is_unfit) { "" } else { " with as few instances" };
        (!hosts.is_empty() && hosts.len() < self.actual.cluster.agents.len()).then(|| {
            format!("Instances have failed on {}, so other agents{which} are preferred.", some_of(&hosts))
        })
    }

    /// The instances that match, as a subject such as `2 instances are`, and the one that has waited longest.
    fn members(&self, which: impl Fn(&Member) -> bool) -> Option<(String, &'a Member<'a>)> {
        let matching = self.service.members.iter().filter(|member| which(member));
        let first = matching.min_by_key(|member| member.instance.changed_ms())?;
        let subject = match self.service.count(which) {
            1 => format!("The instance on {} is", self.actual.cluster.host(first.instance.agent)),
            count => {
                format!(
                    "{count} instances, such as one on {}, are",
                    self.actual.cluster.host(first.instance.agent)
                )
            }
        };
        Some((subject, first))
    }

    /// Instances that were launched and do not pass their checks yet.
    fn unfit(&self) -> Option<Explanation> {
        let spec = &self.service.target?.spec;
        let stages = [
            (Fitness::Staging, if downloads(spec) { Cause::Fetching } else { Cause::Starting }),
            (Fitness::Starting, Cause::Starting),
            (Fitness::Unhealthy, Cause::NotHealthy),
            (Fitness::Unchecked, Cause::NotHealthy),
            (Fitness::NotReady, Cause::NotReady),
            (Fitness::Recent, Cause::NotHealthy),
        ];
        stages.into_iter().find_map(|(fitness, cause)| {
            let (subject, member) = self.members(|it| it.current && !it.ending && it.fitness == fitness)?;
            let state = match fitness {
                _ if cause == Cause::Fetching => "downloading an image or files, or starting".into(),
                Fitness::Unhealthy => "failing a health check".into(),
                Fitness::Unchecked => "waiting for a health check to pass".into(),
                Fitness::NotReady => "waiting for the readiness check to pass".into(),
                Fitness::Recent => format!("not yet healthy for {}", duration(self.service.probation_ms())),
                _ => "starting".to_owned(),
            };
            let task = member.instance.tasks.iter().find(|task| task.fitness(Some(spec)) == fitness);
            let message = match task.map(|task| &task.message).filter(|message| !message.is_empty()) {
                Some(last) => format!("{subject} {state}: {last}"),
                None => format!("{subject} {state}."),
            };
            let help = matches!(fitness, Fitness::Unhealthy | Fitness::Unchecked | Fitness::NotReady).then(|| {
                let id = self.service.id;
                format!("if this lasts, a correct port and path in the check; `proffer service logs {id}` shows the output")
            });
            Some(because(cause, message, Some(member.instance.changed_ms()), help))
        })
    }

    fn placement(&self, want: &Want) -> Explanation {
        let (actual, spec) = (self.actual, &want.service.spec);
        let since = Some(actual.waiting.get(&want.key()).map_or(self.now, |waiting| waiting.since_ms));
        let wanted = counted(want.count, "more instance");
        let fits =
            || ever_fits(spec, actual.needs(spec.id(), want.service.last_config_change_at), actual).is_ok();
        if let Some(quota) = actual.obstacles.get(spec.id()).filter(|_| fits()) {
            return because(
                quota.cause,
                format!("Waiting to launch {wanted}. {}", quota.message),
                since,
                quota.help.clone(),
            );
        }
        let misses = match survey(want, actual) {
            Err(misses) => misses,
            Ok(agent) => {
                let message = format!(
                    "Waiting for offers for {wanted}. {} has room, but its resources have not been offered yet.",
                    agent.host
                );
                let help =
                    "if this lasts, what `proffer framework explain` reports for the framework marathon";
                return because(Cause::NoOffers, message, since, Some(help.into()));
            }
        };
        if let Some(Vacancy { number, home: Some(home) }) = want.vacancies.first() {
            let (agents, host) = (misses.listed().0, actual.cluster.host(*home));
            let short = agents.first().map(|it| it.short.join("; ")).unwrap_or_default();
            let message =
                format!("Instance {number} does not fit on {host}, which has its volumes ({short}).");
            return Explanation {
                agents,
                ..because(Cause::Volume, message, since, Some(misses.would_help()))
            };
        }
        let has_home = want.affinity.agents.is_some() && want.affinity.unplaced.is_none();
        let is_pinned = has_home || (want.only.is_some() && self.service.matching.is_none());
        let mut message = match want.only {
            _ if is_pinned => {
                format!("It does not fit on the agent with its data. {}.", misses.closest())
            }
            Some(_) => format!(
                "No room on {} without an instance. {}.",
                counted(want.count, "agent"),
                misses.closest()
            ),
            None => format!("No agent fits {wanted}. {}.", misses.closest()),
        };
        if let Some((subject, _)) =
            self.members(|it| it.draining && it.is_active()).filter(|_| self.service.drain_note().is_none())
        {
            message += &format!(
                " {subject} kept running until there is a replacement or the drain's deadline passes."
            );
        }
        let help = match lower_floor(&misses, spec, self.desired, self.service) {
            Some(lower) => format!("{}, or {lower}", misses.would_help()),
            None if is_pinned => format!("room on that agent; or {}", crate::pinned::MOVE),
            None if misses.is_crowded_out() => format!(
                "{}, or a guarantee that takes room from other roles: `proffer role set {} --guarantee RESOURCES`",
                misses.would_help(),
                spec.role()
            ),
            None => misses.would_help(),
        };
        let (agents, more_agents) = misses.listed();
        let ever = fits();
        Explanation { ever, agents, more_agents, ..because(Cause::NoAgentFits, message, since, Some(help)) }
    }

    /// Instances that wait for the edge proxy, for their kill or for their agent.
    fn transition(&self) -> Option<Explanation> {
        let service = self.service;
        let about = |cause, state: &str, help: Option<&str>, which: &dyn Fn(&Member) -> bool| {
            let (subject, member) = self.members(which)?;
            let since = member.instance.unreachable_ms();
            Some(because(cause, format!("{subject} {state}."), since, help.map(Into::into)))
        };
        let leaving = |it: &Member| it.instance.route == Route::Leaving && it.fitness != Fitness::Unreachable;
        let short = service.good_new < service.needed();
        let help = "the agent's return, or `proffer agent gone` if it will not return";
        about(Cause::Routing, "being added to the edge proxy", None, &|it| it.fitness == Fitness::Joining)
            .or_else(|| {
                let host = self.actual.cluster.host(*self.actual.awaited_proxies.get(service.id)?);
                let state = format!("kept until the edge proxy on {host} confirms its new routes");
                about(Cause::Routing, &state, Some(help), &leaving)
            })
            .or_else(|| about(Cause::Routing, "finishing the edge proxy's requests", None, &leaving))
            .or_else(|| {
                let is_held = |it: &Member| it.doomed && it.instance.stop.is_none();
                let host = &self.members(is_held).and_then(|_| service.outdated_client())?.host;
                let state =
                    format!("kept for clients on {host} until its stopped agent is back or unreachable");
                about(Cause::Routing, &state, Some("starting that agent"), &is_held)
            })
            .or_else(|| about(Cause::Stopping, "stopping", None, &|it| it.ending && !it.is_unknown()))
            .or_else(|| {
                about(Cause::AgentUnreachable, "unreachable", Some(help), &|it| {
                    it.is_unknown() && (short || (it.ending && !it.lost && !it.is_unreachable()))
                })
            })
            .or_else(|| {
                let message = format!("Stopping {}.", counted(service.victims.len() as u32, "instance"));
                (!service.victims.is_empty()).then(|| because(Cause::Stopping, message, None, None))
            })
    }
}

/// Whether an agent may have to download something before an instance starts.
fn downloads(spec: &Spec) -> bool {
    match spec {
        Spec::App(app) => app.docker().is_some() || !app.fetch.is_empty(),
        Spec::Pod(pod) => pod.containers.iter().any(|it| it.image.is_some() || !it.artifacts.is_empty()),
    }
}
