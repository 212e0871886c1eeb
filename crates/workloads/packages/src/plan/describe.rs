//! Builds the record of an installation.

use proffer_types::AgentId;

use crate::plan::copies::{Data, Replication};
use crate::plan::installation::{Goal, Pod};
use crate::plan::records::{self, Detail, Endpoint, Left, PodData, PodState, State, Status, Summary};
use crate::plan::survey::Drift;
use crate::plan::{AgentState, PodId, Survey, TaskState, VolumeState};

const KEPT: &str = "its data is kept; `proffer volume destroy` or an uninstall with --delete-data deletes it";

impl Survey<'_> {
    pub(crate) fn is_healthy(&self, id: &PodId) -> bool {
        let agent =
            self.installation.pods[id].place.as_ref().and_then(|it| self.actual.cluster.agent(it.agent));
        self.ready(id).is_some() && !agent.is_some_and(|agent| agent.contact.is_silent())
    }

    fn takes_clients(&self, id: &PodId) -> bool {
        let is_followed =
            self.tasks(id).iter().any(|(name, task)| self.is_away(task) && self.is_followed(name));
        (self.is_healthy(id) || is_followed) && self.stranded_by(id).is_none()
    }

    /// Everything but the framework's id. `agent_text` formats an agent's id.
    pub fn describe(&self, agent_text: &dyn Fn(AgentId) -> String) -> Detail {
        let (installation, release) = (self.installation, self.installation.release());
        let (actions, installed) = (self.act(), installation.state == State::Installed);
        let turn = if installed { self.turn() } else { Default::default() };
        let mut present = Vec::from_iter(installation.present());
        present.sort_by_key(|(id, _)| release.plan.phases().take_while(|(kind, _)| *kind != id.kind).count());
        let record = |(id, pod): &(&PodId, &Pod)| {
            let (state, waiting) = actions.notes[*id].clone();
            let (place, crash) = (pod.place.as_ref(), self.crash(id));
            let task = self.task(id).or_else(|| self.tasks(id).first().copied());
            let leads = self.leader(&id.kind).is_some_and(|(task, confirmed)| confirmed && task.pod == **id);
            records::Pod {
                name: id.to_string(),
                kind: id.kind.clone(),
                index: id.index,
                state,
                waiting,
                current: pod.release == installation.target
                    && turn.drifts.get(id).is_none_or(|it| *it == Drift::None),
                leads,
                serves: state == PodState::Ready
                    || (leads && installed && self.is_good(id))
                    || (pod.goal == Goal::Run
                        && self.is_good(id)
                        && installation.replication(&id.kind) == Replication::Peers),
                agent: place.map(|place| agent_text(place.agent)),
                host: self.agent(id).map(|agent| agent.host.clone()),
                address: place.map(|place| place.address.clone()),
                ports: place.map(|place| place.ports.clone()).unwrap_or_default(),
                volume: pod.has_volume.then(|| self.claim(id)),
                task: task.map(|(name, _)| name.to_string()),
                task_state: task.map(|(_, task)| task.state.name().to_owned()),
                failures: crash.map_or(0, |crash| crash.failures.count),
                pull_failures: self.pulling(id).and_then(|it| it.failures).map_or(0, |it| it.count),
                data: pod.has_volume.then_some(match pod.data {
                    _ if pod.lost => PodData::Unavailable,
                    _ if pod.goal == Goal::Empty || pod.replacing => PodData::HandingOver,
                    Data::New | Data::Joining => PodData::New,
                    Data::Stale => PodData::Stale,
                    Data::Unknown => PodData::Unknown,
                    Data::Founding | Data::Current => PodData::Current,
                }),
                cannot_write: self.why_not_writing(id).filter(|_| installed && pod.runs()),
                last_task: crash.map(|crash| crash.task.to_string()),
            }
        };
        let mut pods = Vec::from_iter(present.iter().map(record));
        let (endpoints, left) = (self.endpoints(), self.left());

        // The first pod in the worst state explains the others.
        let undecided =
            Vec::from_iter(release.plan.pod.keys().filter(|it| installed && installation.needs_decision(it)));
        let rank = |pod: &&records::Pod| match pod.state {
            PodState::Pending if undecided.contains(&&pod.kind) => 1,
            PodState::Failing => 0,
            PodState::Placing | PodState::Unreachable => 1,
            PodState::Pending | PodState::Ready => {
                3 - u8::from(turn.blocker.is_some_and(|it| it.to_string() == pod.name))
            }
            _ => 2,
        };
        let cause = pods
            .iter()
            .filter(|pod| pod.waiting.is_some())
            .min_by_key(|pod| (rank(pod), !(pod.leads && pod.state == PodState::Unreachable)));
        let cleaning = left.iter().find(|it| it.note != KEPT && (it.kind == "volume" || !installed));
        let waiting = match (cause, cleaning) {
            (Some(pod), _) => pod.waiting.as_ref().map(|why| format!("{}: {why}", pod.name)),
            (_, left) => left.map(|it| format!("the {} {}: {}", it.kind, it.name, it.note)),
        };
        let is_complete = turn.blocker.is_none()
            && pods.iter().all(|it| matches!(it.state, PodState::Ready | PodState::Stopped));
        let settled = waiting.is_none() && is_complete && installation.state != State::Uninstalling;
        let runs = |kind: &String| installation.of_kind(kind).any(|(_, pod)| pod.runs());
        let instances = present.iter().filter(|(_, pod)| pod.runs()).count() as u32;
        // The stop itself is complete, so this leaves the installation settled.
        let no_quorum = self.stopped_quorum().filter(|_| installed && instances > 0);
        // So does a full disk, or the commands that free space would never return.
        let cannot_write = Vec::from_iter(
            pods.iter().filter_map(|pod| Some(format!("{}: {}", pod.name, pod.cannot_write.as_ref()?))),
        );
        let waiting = match (cause, cannot_write.first()) {
            // A full leader is the reason why its followers do not catch up.
            (Some(pod), _)
                if pod.cannot_write.is_none()
                    && !pods.iter().any(|it| it.leads && it.cannot_write.is_some()) =>
            {
                waiting
            }
            (Some(pod), _) if pod.cannot_write.is_some() && pod.state == PodState::Ready => waiting,
            (_, full) => full.cloned().or(waiting),
        };
        let status = match cause.map(|pod| rank(&pod)) {
            Some(0) => Status::Delayed,
            Some(1) if actions.steps.is_empty() => Status::Waiting,
            _ if !cannot_write.is_empty() => Status::Waiting,
            _ if !settled => Status::Deploying,
            _ if no_quorum.is_some() => Status::Waiting,
            _ if instances == 0 && !present.is_empty() => Status::Suspended,
            _ if instances == 0 || release.plan.idle_without.as_ref().is_some_and(|kind| !runs(kind)) => {
                Status::Idle
            }
            _ => Status::Running,
        };
        for pod in pods.iter_mut().filter(|pod| pod.waiting.is_none()) {
            pod.waiting.clone_from(&pod.cannot_write);
        }
        let warnings = [cannot_write.clone(), self.warnings()].concat();
        let is_running =
            |id: &PodId| self.task(id).is_some_and(|it| matches!(it.1.state, TaskState::Running { .. }));
        let shapes = present.iter().filter(|(_, pod)| pod.runs() || pod.place.is_some());
        let shapes = shapes.map(|(id, _)| installation.definition(id).1);
        let about = release.package.about();
        let summary = Summary {
            name: installation.name.clone(),
            package: about.name.clone(),
            version: about.version.clone(),
            role: installation.role.clone(),
            state: installation.state,
            status,
            settled,
            needs_decision: !undecided.is_empty(),
            instances,
            running: present.iter().filter(|(id, _)| is_running(id)).count() as u32,
            healthy: present.iter().filter(|(id, _)| self.is_healthy(id) && !self.is_full(id)).count() as u32,
            cpus_milli: shapes.clone().map(|shape| shape.cpus_milli).sum(),
            mem_bytes: shapes.clone().map(|shape| shape.mem_bytes).sum(),
            disk_bytes: shapes.map(|shape| shape.disk_bytes).sum(),
            waiting: waiting.into_iter().chain(no_quorum).reduce(|pod, quorum| format!("{pod}; {quorum}")),
            ui: endpoints
                .iter()
                .filter(|it| it.healthy)
                .chain(&endpoints)
                .filter_map(|it| it.url.clone())
                .find(|url| url.starts_with("http")),
            cannot_write,
            drain_loses: self.drain_losses(agent_text),
            revision: installation.target,
            changed_ms: installation.changed_ms,
        };
        let files = serde_json::to_value(&release.package).and_then(serde_json::from_value);
        Detail {
            summary,
            pods,
            endpoints,
            left,
            files: files.unwrap_or_default(),
            options: release.options.clone(),
            context: installation.context(release, Some(&|id| self.ready(id).is_some())),
            secrets: installation.shown_passwords(release),
            warnings,
            rolled_back: installation.rolled_back.clone(),
            given: release.given.clone(),
            ..Detail::default()
        }
    }

    fn endpoints(&self) -> Vec<Endpoint> {
        let (installation, mut endpoints) = (self.installation, Vec::new());
        for (name, endpoint) in &installation.release().plan.endpoints {
            for (id, pod) in installation.of_kind(&endpoint.pod).filter(|(_, pod)| pod.runs()) {
                let Some(place) = &pod.place else { continue };
                let Some(&port) = place.ports.get(&endpoint.port) else { continue };
                let address = installation.host(id, place);
                let host = if address.contains(':') { format!("[{address}]") } else { address.clone() };
                endpoints.push(Endpoint {
                    name: name.clone(),
                    address,
                    port,
                    dns: installation.dns(id),
                    healthy: self.takes_clients(id),
                    pod: id.to_string(),
                    leader_vip: installation.vip_address(endpoint.leader_vip.as_ref()),
                    vip: installation.vip_address(endpoint.vip.as_ref()),
                    url: endpoint.scheme.as_ref().map(|scheme| format!("{scheme}://{host}:{port}")),
                });
            }
        }
        endpoints
    }

    fn left(&self) -> Vec<Left> {
        let (installation, actual, mut left) = (self.installation, self.actual, Vec::new());
        let installed = installation.state == State::Installed;
        let mut add = |kind: &str, name: String, agent: AgentId, note: &str| {
            let host = actual.cluster.host(agent).to_owned();
            let is_away = actual.cluster.agent(agent).is_some_and(|agent| agent.state() == AgentState::Away);
            let note = match actual.refusals.get(&name) {
                _ if note == KEPT => note.to_owned(),
                _ if is_away => format!("waiting for the agent {host} to return or to be declared gone"),
                Some(failures) => format!("the masters refused: {}", failures.message),
                None => note.to_owned(),
            };
            left.push(Left { kind: kind.into(), name, host, note });
        };
        for (name, task) in self.all_tasks() {
            if !installed || self.task(&name.pod).is_none_or(|(own, _)| own != name) {
                add("task", name.to_string(), task.agent, "it is stopping");
            }
        }
        for (agent, claim, _) in self.reservations() {
            if !installed || !installation.present().any(|(id, _)| self.claim(id) == *claim) {
                add("reservation", claim.clone(), agent, "it is being released");
            }
        }
        for (id, pod) in &installation.pods {
            for (incarnation, name, volume) in self.volumes_of(id, pod) {
                let is_doomed = pod.doomed.contains(&incarnation);
                if is_doomed && !self.may_destroy(&id.kind) && volume.state != VolumeState::Destroying {
                    add(
                        "volume",
                        name.clone(),
                        volume.agent,
                        "it is deleted once another pod has all writes",
                    );
                } else if is_doomed || volume.state == VolumeState::Destroying {
                    add("volume", name.clone(), volume.agent, "it is being deleted");
                } else if !installed || incarnation < pod.incarnation || pod.goal == Goal::Gone {
                    add("volume", name.clone(), volume.agent, KEPT);
                }
            }
        }
        left
    }
}
