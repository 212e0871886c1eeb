//! What to do now, and what each pod waits for.

use std::collections::BTreeMap;

use proffer_cluster::{AgentId, NewVolume};
use proffer_types::Quantities;
use proffer_types::record::TaskSpec;

use crate::plan::actual::Task;
use crate::plan::copies::Recovery;
use crate::plan::format::HookKind;
use crate::plan::installation::{Goal, Pod};
use crate::plan::place::Placer;
use crate::plan::records::{PodState, State};
use crate::plan::settle::AWAY_MS;
use crate::plan::survey::{Drift, Turn, UNCHECKED_MS};
use crate::plan::{AgentState, HookId, PodId, Survey, TaskName, TaskState, VolumeState};

/// The actions that are due. Perform them, tell [`Actual`](crate::plan::Actual) the results, and survey again.
#[derive(Clone, Debug, Default)]
pub struct Actions {
    /// What needs an offer in the installation's role.
    pub steps: Vec<Step>,
    /// The pods that wait for room in that role.
    pub lacking: Vec<proffer_types::demand::Shape>,
    /// The pods that have run before, and need a new agent.
    pub lost: u32,
    /// Tasks to kill.
    pub kill: Vec<TaskName>,
    /// Commands to start in tasks.
    pub hooks: Vec<Hook>,
    /// The agent, `ROLE/CLAIM` and amount of each reservation to give back.
    pub unreserve: Vec<(AgentId, String, Quantities)>,
    /// The agent and name of each volume to destroy.
    pub destroy: Vec<(AgentId, String)>,
    /// The name and new size of each volume to grow while it is in use.
    pub grow: Vec<(String, u64)>,
    /// When to survey again if nothing happens.
    pub wake_ms: Option<u64>,
    pub(crate) notes: BTreeMap<PodId, Note>,
    /// Something is being released or deleted.
    is_leaving: bool,
}

impl Actions {
    /// Whether it waits for something that only a new list of the agents and volumes can show.
    pub fn is_waiting(&self) -> bool {
        self.is_leaving
            || self.notes.values().any(|(state, waiting)| match state {
                PodState::Placing | PodState::Unreachable | PodState::Removing => true,
                PodState::Ready => waiting.is_some(),
                _ => false,
            })
    }
}

/// A pod's state, and what it waits for.
pub(crate) type Note = (PodState, Option<String>);

/// An operation on an offer of one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The agent.
    pub agent: AgentId,
    /// Names the pod's reservation and volume, as `ROLE/CLAIM`.
    pub claim: String,
    /// What to do.
    pub operation: Operation,
}

/// What a [`Step`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Adds unreserved resources to the reservation and creates the volume, both or neither.
    Reserve {
        /// May be empty.
        amount: Quantities,
        /// The volume, if it does not exist yet.
        create: Option<NewVolume>,
    },
    /// Grows the volume to this size.
    Grow(u64),
    /// Launches a task on the reservation.
    Launch(Box<Launch>),
}

/// A task to launch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Launch {
    /// Its id. The caller sets the nonce.
    pub task: TaskName,
    /// Its resources are plain amounts, to be taken from the reservation.
    pub spec: TaskSpec,
}

/// A command to run in a task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    /// Which one, and where.
    pub id: HookId,
    /// The program and its arguments.
    pub argv: Vec<String>,
    /// After this time it has failed.
    pub timeout_ms: u64,
}

struct Actor<'a, 'b> {
    survey: &'b Survey<'a>,
    actions: Actions,
    turn: Turn<'a>,
    placements: BTreeMap<&'a PodId, Result<Step, String>>,
}

fn note(state: PodState, sentence: impl Into<String>) -> Note {
    (state, Some(sentence.into()))
}

impl Survey<'_> {
    /// Decides what to do. The installation must be stored.
    pub fn act(&self) -> Actions {
        let installed = self.installation.state == State::Installed;
        let mut placer = Placer::new(self);
        let (turn, placements) =
            if installed { (self.turn(), placer.place_all()) } else { Default::default() };
        let lost =
            self.installation.present().filter(|(_, pod)| pod.started && pod.place.is_none()).count() as u32;
        let actions = Actions { lacking: placer.lacking, lost, ..Actions::default() };
        let mut actor = Actor { survey: self, actions, turn, placements };
        for (id, pod) in self.installation.present() {
            let note = if installed { actor.pod(id, pod) } else { actor.uninstall(id) };
            actor.actions.notes.insert(id.clone(), note);
        }
        if let Some(Recovery::UntilMs(at_ms)) = self.installation.recovery {
            actor.is_due(at_ms);
        }
        actor.clean_up();
        actor.actions
    }
}

impl<'a> Actor<'a, '_> {
    /// Whether `at_ms` has come. If not, asks to be woken then.
    fn is_due(&mut self, at_ms: u64) -> bool {
        if at_ms > self.survey.now {
            self.actions.wake_ms = Some(self.actions.wake_ms.map_or(at_ms, |known| known.min(at_ms)));
        }
        at_ms <= self.survey.now
    }

    /// Why the masters have just refused an operation on `claim`.
    fn refusal(&mut self, claim: &str) -> Option<String> {
        let failures = self.survey.actual.refusals.get(claim)?;
        (!self.is_due(failures.retry_ms)).then(|| format!("the masters refused: {}", failures.message))
    }

    fn step(&mut self, step: Step, state: PodState) -> Note {
        if let Some(refusal) = self.refusal(&step.claim) {
            return note(PodState::Placing, refusal);
        }
        let sentence = format!("waiting for an offer from {}", self.survey.actual.cluster.host(step.agent));
        self.actions.steps.push(step);
        note(state, sentence)
    }

    fn pod(&mut self, id: &'a PodId, pod: &Pod) -> Note {
        let survey = self.survey;
        let placing = self.placements.remove(id).map(|placement| match placement {
            Ok(step) => self.step(step, PodState::Placing),
            Err(why) => note(PodState::Placing, why),
        });
        if let Some(since) =
            pod.place.as_ref().and_then(|place| survey.actual.away_since_ms.get(&place.agent))
        {
            self.is_due(since + AWAY_MS);
        }
        let (current, mut stopping) = (survey.task(id), None);
        for (name, task) in survey.tasks(id).iter().filter(|it| current.is_none_or(|own| own.0 != it.0)) {
            let waiting = self.stop(name, task);
            // A replacement elsewhere shares nothing with a task that cannot be reached.
            let is_elsewhere = pod.place.as_ref().is_none_or(|place| place.agent != task.agent);
            if !(pod.runs() && is_elsewhere && survey.is_away(task)) {
                stopping = Some(waiting);
            }
        }
        let pulling = self.pull(id);
        self.actions
            .grow
            .extend(survey.growth(id).filter(|_| survey.is_growing(id)).map(|it| (survey.claim(id), it)));
        let checking = survey.unchecked(id).map(|task| self.hook(id, HookKind::BeforeUpdate, task));
        let refreshing = survey.unrefreshed(id).map(|task| self.hook(id, HookKind::Refresh, task));
        let cleaning = survey.cleaning(id).map(|task| self.hook(id, HookKind::CleanUp, task));
        let held = survey.why_not_switched(id).or_else(|| survey.eviction(id)?.err()).or_else(|| {
            survey.why_not_updated(
                self.turn
                    .blocker
                    .filter(|it| *it == id && self.turn.drifts.get(id) == Some(&Drift::Restart))?,
            )
        });
        let held = held.map(|why| note(PodState::Ready, why));
        let (state, waiting) = match (pod.goal, current, stopping) {
            (_, Some((name, task)), _) => self.running(
                pod,
                name,
                task,
                held.or(placing).or(pulling).or(checking).or(cleaning).or(refreshing),
            ),
            (_, _, Some(stopping)) => stopping,
            (Goal::Stop, ..) => (PodState::Stopped, None),
            (Goal::Remove, ..) => match survey.heir(id) {
                Some(heir) => self.hook(id, HookKind::AfterRemove, heir),
                None => note(
                    PodState::Pending,
                    format!("waiting for a ready {} pod to run after_remove", id.kind),
                ),
            },
            _ => self.launch(id, pod).unwrap_or_else(|own| placing.unwrap_or(own)),
        };
        match (pod.goal, state) {
            (Goal::Empty | Goal::Remove, PodState::Failing | PodState::Placing | PodState::Unreachable) => (
                PodState::Removing,
                waiting.map(|it| format!("{it}; removing it with --force skips its hooks")),
            ),
            (Goal::Empty | Goal::Remove, _) => (PodState::Removing, waiting),
            (_, PodState::Failing | PodState::Placing | PodState::Unreachable) if pod.replacing => {
                let advice =
                    "`restart` cancels its replacement, and `replace --accept-data-loss` skips the hand-over";
                (state, waiting.map(|it| format!("{it}; {advice}")))
            }
            (_, PodState::Failing) if let Some(cause) = survey.lack_of_space(id) => {
                (state, waiting.map(|it| format!("{cause}; {it}")))
            }
            _ => (state, waiting),
        }
    }

    fn pull(&mut self, id: &PodId) -> Option<Note> {
        let pulling = self.survey.pulling(id)?;
        if let Some((step, from_ms, until_ms)) = pulling.step {
            if until_ms < u64::MAX {
                self.is_due(until_ms);
            }
            if self.is_due(from_ms) {
                self.step(step, PodState::Ready);
            }
        }
        Some(match pulling.failures {
            Some(failures) => {
                note(PodState::Ready, format!("its new image cannot be pulled: {}", failures.message))
            }
            None => note(PodState::Ready, "its new image is being pulled"),
        })
    }

    fn running(&mut self, pod: &Pod, name: &TaskName, task: &Task, placing: Option<Note>) -> Note {
        let (survey, id) = (self.survey, &name.pod);
        let host = survey.actual.cluster.host(task.agent);
        if let Some((leader, at_ms)) = survey.leader_probe(id)
            && self.is_due(at_ms)
        {
            self.hook(&leader.pod, HookKind::Health, leader);
        }
        for at_ms in survey.abandoned_at(name).into_iter().chain(survey.takeover_at(id)) {
            self.is_due(at_ms);
        }
        if let Some(follower) = survey.stranded_by(id) {
            let why = format!(
                "it cannot serve without {follower}, whose machine is silent; start the agent on {host} to let it continue alone"
            );
            return note(PodState::Unreachable, why);
        } else if survey.is_silent(task) {
            return note(PodState::Unreachable, format!("its agent {host} is unreachable"));
        } else if survey.outdated_leader(&id.kind) == Some(name) {
            return self.hook(id, HookKind::WaitFor, name);
        } else if survey.leader(&id.kind) == Some((name, false)) && survey.electable(id).is_some() {
            return self.hook(id, HookKind::Lead, name);
        } else if survey.needs_probe(name) {
            return self.hook(id, survey.probe(id), name);
        } else if survey.successor(&id.kind) == Some(name) {
            return self.hook(id, survey.successor_check(&id.kind), name);
        } else if survey.may_have_taken_over(id) && survey.ready(id).is_some() {
            return self.hook(id, HookKind::Follows, name);
        } else if let Some(why) = survey.why_not_leading(id).filter(|_| !survey.is_away(task)) {
            return note(PodState::Pending, why);
        } else if survey.ready(id).is_none() {
            let waiting = match (&task.state, task.running_since_ms) {
                (TaskState::Killing, _) => return note(PodState::Stopping, "its task is being killed"),
                (_, None) => format!("its task is starting on {host}"),
                _ if survey.is_checked(id) => "its readiness check does not pass yet".to_owned(),
                (_, Some(since)) => {
                    self.is_due(since + UNCHECKED_MS);
                    "its task has just started".to_owned()
                }
            };
            return self.starting(id, waiting);
        }
        // The others take over its data, which must not mix with outdated rows that they once had.
        let is_leaving = pod.goal == Goal::Empty || (pod.replacing && survey.is_reliable(id));
        if is_leaving && let Some(other) = survey.installation.uncleaned(&id.kind) {
            let why =
                format!("waiting for clean_up in {other}, which needs all {} pods to be current", id.kind);
            return placing.unwrap_or_else(|| note(PodState::Pending, why));
        } else if pod.goal == Goal::Empty && survey.installation.is_needed(id) {
            return note(PodState::Pending, format!("waiting for another {} pod to catch up", id.kind));
        } else if pod.goal == Goal::Empty && survey.installation.must_pass_lead(id) {
            return self.hand_over(name);
        } else if pod.goal == Goal::Empty {
            // One at a time, because moving data takes bandwidth and lowers the redundancy.
            let mut leaving = survey
                .installation
                .of_kind(&id.kind)
                .filter(|(_, it)| matches!(it.goal, Goal::Empty | Goal::Remove));
            return match leaving.next_back().filter(|(first, _)| *first != id) {
                Some((first, _)) => note(PodState::Pending, format!("waiting for the removal of {first}")),
                None => self.hook(id, HookKind::BeforeRemove, name),
            };
        }
        if !pod.proven {
            return self.hook(id, HookKind::AfterReady, name);
        } else if survey.may_catch_up(id) {
            return self.hook(id, HookKind::CaughtUp, name);
        } else if pod.data.is_behind() && survey.has_double(id) {
            let why = "it cannot catch up until the agent of its earlier task returns or is declared gone";
            return note(PodState::Unreachable, why);
        } else if survey.can_rejoin(id) {
            return note(PodState::Starting, "its leader does not wait for it yet");
        } else if pod.data.is_behind() {
            return note(PodState::Starting, format!("waiting for a {} pod to lead", id.kind));
        } else if pod.replacing {
            return self.hand_over(name);
        }
        let waiting = match (self.turn.drifts.get(id), placing, self.turn.blocker) {
            (Some(Drift::Broken(why)), ..) => Some(format!("cannot be updated: {why}")),
            (_, Some((_, why)), _) => why,
            (Some(Drift::Restart), _, Some(blocker)) if blocker != id => {
                Some(format!("its update waits for {blocker}"))
            }
            (_, _, Some(blocker)) if blocker == id => Some(format!("waiting for a {} pod to lead", id.kind)),
            _ => None,
        };
        (PodState::Ready, waiting)
    }

    fn hand_over(&mut self, task: &TaskName) -> Note {
        let (installation, id) = (self.survey.installation, &task.pod);
        match installation.hand_over_hook(id) {
            Some(hook) if installation.check_discard(id, false).is_ok() => self.hook(id, hook, task),
            Some(_) => note(PodState::Pending, format!("waiting for the other {} pods to catch up", id.kind)),
            None if installation.pods[id].replacing => note(
                PodState::Pending,
                format!(
                    "waiting for another {} pod to take the lead; `restart` cancels its replacement",
                    id.kind
                ),
            ),
            None => note(PodState::Pending, format!("waiting for another {} pod to take the lead", id.kind)),
        }
    }

    /// `Err` says what keeps the pod from being launched.
    fn launch(&mut self, id: &PodId, pod: &Pod) -> Result<Note, Note> {
        let (survey, installation) = (self.survey, self.survey.installation);
        let unplaced = || note(PodState::Placing, "waiting for its reservation");
        let (agent, claim) = (pod.place.as_ref().ok_or_else(unplaced)?.agent, survey.claim(id));
        if let Some(obstacle) = survey.obstacle(id) {
            let is_away = survey.agent(id).is_some_and(|agent| agent.state() == AgentState::Away);
            return Err(note(if is_away { PodState::Unreachable } else { PodState::Placing }, obstacle));
        } else if !pod.started {
            return Err((
                PodState::Pending,
                self.turn.blocker.map(|blocker| format!("waiting for {blocker}")),
            ));
        }
        if let Some(failures) = survey.crash(id).map(|it| &it.failures).filter(|it| !self.is_due(it.retry_ms))
        {
            return Ok(note(
                PodState::Failing,
                format!("its task has failed {} times: {}", failures.count, failures.message),
            ));
        }
        let rendered = survey.render(id, pod.release).map_err(|why| note(PodState::Failing, why))?;
        let mut spec = rendered.launched();
        if !spec.resources.unreserved_part().is_some_and(|needed| survey.reserved(id).contains(needed)) {
            return Err(unplaced());
        }
        let bytes = rendered.disk_bytes;
        if bytes > 0 && survey.volume(id).ok_or_else(unplaced)?.bytes < bytes {
            return Err(
                self.step(Step { agent, claim, operation: Operation::Grow(bytes) }, PodState::Placing)
            );
        }
        spec.container.image = installation.pinned(&spec.container.image);
        if bytes > 0 {
            // Not part of the fingerprint, because a change must not restart the task.
            spec.env.insert("POD_DATA".into(), pod.data.variable().into());
        }
        let (package, fingerprint) = (installation.name.clone(), rendered.fingerprint);
        let task = TaskName { package, pod: id.clone(), epoch: pod.epoch, fingerprint, nonce: 0 };
        let launch = Launch { task, spec };
        let (state, waiting) = self
            .step(Step { agent, claim, operation: Operation::Launch(Box::new(launch)) }, PodState::Starting);
        Ok(if state == PodState::Starting {
            self.starting(id, waiting.unwrap_or_default())
        } else {
            (state, waiting)
        })
    }

    /// A pod in a crash loop is failing also between its failures.
    fn starting(&self, id: &PodId, waiting: String) -> Note {
        match self.survey.crash(id).map(|crash| &crash.failures).filter(|failures| failures.count > 1) {
            Some(failures) => {
                note(PodState::Failing, format!("{waiting}; its last task failed: {}", failures.message))
            }
            None => note(PodState::Starting, waiting),
        }
    }

    /// Runs a hook of the pod `id` in `task`, unless it runs already or has just failed.
    fn hook(&mut self, id: &PodId, kind: HookKind, task: &TaskName) -> Note {
        let (hook, state) = self.survey.hook(id, kind, task);
        let failures = state.and_then(|state| state.failures.as_ref());
        let is_idle = state.is_none_or(|state| !state.running && !state.succeeded);
        match self.survey.command(id, kind) {
            Err(why) => return note(PodState::Failing, why),
            Ok(Some((argv, timeout_ms))) if is_idle && failures.is_none_or(|it| self.is_due(it.retry_ms)) => {
                self.actions.hooks.push(Hook { id: hook, argv, timeout_ms });
            }
            Ok(_) => {}
        }
        match failures {
            Some(failures) => {
                note(PodState::Failing, format!("{} has failed: {}", kind.name(), failures.message))
            }
            None => note(PodState::Starting, format!("{} is running", kind.name())),
        }
    }

    fn stop(&mut self, name: &TaskName, task: &Task) -> Note {
        let (survey, id) = (self.survey, &name.pod);
        // A kill that cannot be delivered would only take a serving leader out of its VIP.
        let keeps_serving = survey.is_away(task) && survey.is_followed(name);
        if !task.kill_sent && !keeps_serving {
            let is_present = survey.installation.pods.get(id).is_some_and(|pod| pod.goal != Goal::Gone);
            let serves = matches!(task.state, TaskState::Running { ready: None | Some(true), .. })
                && !survey.is_away(task);
            let has_hook =
                is_present && serves && matches!(survey.command(id, HookKind::BeforeStop), Ok(Some(_)));
            let has_ended =
                || survey.hook(id, HookKind::BeforeStop, name).1.is_some_and(|state| !state.running);
            if has_hook && !has_ended() {
                return (PodState::Stopping, self.hook(id, HookKind::BeforeStop, name).1);
            }
            self.actions.kill.push(name.clone());
        }
        if survey.is_away(task) {
            let host = survey.actual.cluster.host(task.agent);
            return note(
                PodState::Unreachable,
                format!("its task cannot be stopped until the agent {host} returns or is declared gone"),
            );
        }
        note(PodState::Stopping, "its task is stopping")
    }

    /// Later phases stop first, because they may need the earlier ones to shut down cleanly.
    fn uninstall(&mut self, id: &PodId) -> Note {
        let survey = self.survey;
        let phase =
            |id: &PodId| survey.installation.release().plan.phases().take_while(|it| it.0 != id.kind).count();
        let later =
            survey.all_tasks().find(|(name, task)| phase(&name.pod) > phase(id) && !survey.is_away(task));
        let waiting = match later {
            Some((name, _)) => Some(format!("waiting for {} to stop", name.pod)),
            None => {
                Vec::from_iter(survey.tasks(id).iter().filter_map(|(name, task)| self.stop(name, task).1))
                    .pop()
            }
        };
        (PodState::Removing, waiting)
    }

    /// Removes the tasks and reservations that no pod needs, and the volumes that the user has given up.
    fn clean_up(&mut self) {
        let (survey, installation) = (self.survey, self.survey.installation);
        for (name, task) in survey.all_tasks() {
            if installation.pods.get(&name.pod).is_none_or(|pod| pod.goal == Goal::Gone) {
                self.stop(name, task);
            }
        }
        self.actions.kill.extend(survey.obsolete_pulls().cloned());
        let owners =
            BTreeMap::from_iter(installation.present().map(|(id, pod)| (survey.claim(id), (id, pod))));
        // A task of an earlier epoch may hold any of its pod's claims on its agent.
        let is_used = |claim: &str, agent: AgentId| {
            let first = claim.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
            survey.all_tasks().any(|(name, task)| {
                let is_current = survey.task(&name.pod).is_some_and(|(own, _)| own == name);
                task.agent == agent && !is_current && name.pod.to_string() == first
            })
        };
        for (agent, claim, held) in survey.reservations() {
            let owner =
                owners.get(&claim).filter(|(_, pod)| pod.place.as_ref().is_none_or(|it| it.agent == agent));
            let surplus = match owner {
                Some((_, pod)) if pod.place.is_none() => continue,
                Some((id, pod)) => held.without(&survey.want(id).held(pod)),
                None => held.clone(),
            };
            self.actions.is_leaving |= !surplus.is_empty();
            if !surplus.is_empty() && !is_used(&claim, agent) && self.refusal(&claim).is_none() {
                self.actions.unreserve.push((agent, claim, surplus));
            }
        }
        for (id, pod) in &installation.pods {
            for (incarnation, name, volume) in survey.volumes_of(id, pod) {
                let is_given_up = pod.doomed.contains(&incarnation)
                    && (incarnation < pod.incarnation || pod.goal == Goal::Gone);
                self.actions.is_leaving |= is_given_up;
                let is_due = is_given_up
                    && survey.may_destroy(&id.kind)
                    && volume.state != VolumeState::Destroying
                    && !is_used(name, volume.agent);
                if is_due && self.refusal(name).is_none() {
                    self.actions.destroy.push((volume.agent, name.clone()));
                }
            }
        }
    }
}
