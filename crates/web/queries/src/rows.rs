//! Rows of lists, made of a [`View`] of the leader's state.
//!
//! Their resources are in the form that agents declare, because clients of version 0.2 reject dynamic reservations and volumes.

use std::collections::BTreeMap;

use proffer_broker::LiveOffer;
use proffer_types::command::Rejection;
use proffer_types::event::LaunchKind;
use proffer_types::maintenance::{AfterDrain, Window};
use proffer_types::record::Task;
use proffer_types::resources::{AMOUNT_MAX, Custom, Quantities, Resources, ScalarKind};
use proffer_types::states::{FrameworkPhase, MasterRole, Reachability};
use proffer_types::{
    Agent, AgentId, AgentService, AgentState, ClusterTime, Framework, FrameworkId, FrameworkState, MasterId,
    TaskId, ports,
};
use proffer_wire::rows::{
    AgentRow, DrainRow, ExecutorRow, FrameworkRow, MasterRow, OfferRow, PageToken, StatusSummary, TaskFilter,
    TaskRow, WindowRow,
};

use crate::View;
use crate::seen::Seen;

/// The tasks that a filter lets through, live and finished ones, by launch, and whether each is retired.
pub fn tasks_after<'a>(
    view: &'a View,
    filter: &'a TaskFilter,
    after: Option<PageToken>,
) -> impl Iterator<Item = (&'a Task, bool)> + 'a {
    let after = after.map_or(0, |token| token.last);
    let wanted = move |task: &&Task| {
        task.launch_id.0 > after
            && filter.agent.is_none_or(|agent| task.agent == agent)
            && (filter.states.is_empty() || filter.states.contains(&task.status.state))
            && filter.task_id.as_ref().is_none_or(|id| *id == task.task_id)
    };
    let (mut live, mut finished): (Box<dyn Iterator<Item = &Task> + 'a>, Vec<&Task>) = match filter.framework
    {
        Some(framework) => (
            Box::new(view.registry.tasks_of_framework(framework).filter(wanted)),
            view.registry.history_of_framework(framework).filter(wanted).collect(),
        ),
        None => {
            (Box::new(view.registry.tasks().filter(wanted)), view.registry.history().filter(wanted).collect())
        }
    };
    finished.sort_unstable_by_key(|task| task.launch_id);
    let mut finished = finished.into_iter().peekable();
    let mut next_live = live.next();
    std::iter::from_fn(move || match (next_live, finished.peek()) {
        (Some(task), retired) if retired.is_none_or(|r| task.launch_id < r.launch_id) => {
            next_live = live.next();
            Some((task, false))
        }
        _ => finished.next().map(|task| (task, true)),
    })
}

/// A framework's task of this name: the retained one, or the last finished one.
pub fn find_task<'a>(
    view: &'a View,
    framework: FrameworkId,
    name: &TaskId,
) -> Result<(&'a Task, bool), Rejection> {
    let registry = &view.registry;
    if let Some(task) = registry.task_by_name(framework, name) {
        return Ok((task, false));
    }
    let mut finished = registry.history_of_framework(framework).filter(|task| task.task_id == *name);
    match finished.next().map(|first| finished.last().unwrap_or(first)) {
        Some(task) => Ok((task, true)),
        None if registry.framework(framework).is_none() => Err(Rejection::UnknownFramework),
        None => Err(Rejection::UnknownTask),
    }
}

/// A task as the API shows it. `retired` says that the registry no longer has it.
pub fn task_row(view: &View, task: &Task, retired: bool) -> TaskRow {
    let unverified = task.spec.container.downloads.iter().filter(|download| download.sha256.is_none());
    let mut status = task.status.to_frozen();
    if !status.state.is_terminal() && view.registry.agent(task.agent).is_some_and(|agent| agent.is_silent()) {
        (status.healthy, status.ready) = (None, None);
    }
    TaskRow {
        task_id: task.task_id.clone(),
        framework: task.framework,
        agent: task.agent,
        name: if task.name.is_empty() { task.task_id.as_str().to_owned() } else { task.name.clone() },
        role: task.role.clone(),
        status,
        resources: task.resources.without_claims(),
        created_ms: task.created_wall_ms,
        started_ms: task.started_wall_ms,
        finished_ms: task.finished_wall_ms,
        launch: task.launch_id,
        argv: task.spec.argv.clone(),
        image: task.spec.container.image.clone(),
        unverified_downloads: unverified.count() as u32,
        endpoints: view.registry.endpoints(task),
        kill_ordered: task.kill.is_some(),
        user: task.spec.user.clone(),
        hostname: hostname(view, task.agent),
        agent_address: view.registry.agent(task.agent).and_then(|agent| agent.info.address),
        retired,
        group: task.group,
        executor: task.spec.executor.as_ref().map(|executor| executor.id.to_string()).unwrap_or_default(),
        terminal: task.spec.container.terminal,
        published: ports::published(&task.resources, &task.env, &task.spec),
    }
}

/// An agent's host name; empty if the agent is unknown.
pub fn hostname(view: &View, agent: AgentId) -> String {
    view.registry.agent(agent).map(|agent| agent.info.hostname.clone()).unwrap_or_default()
}

/// An executor as the API shows it.
pub fn executor_row(view: &View, executor: &Task) -> ExecutorRow {
    let own = LaunchKind::TaskOf(executor.launch_id);
    ExecutorRow {
        executor: executor.task_id.to_string(),
        framework: executor.framework,
        agent: executor.agent,
        launch: executor.launch_id,
        role: executor.role.clone(),
        status: executor.status.to_frozen(),
        resources: executor.resources.without_claims(),
        created_ms: executor.created_wall_ms,
        started_ms: executor.started_wall_ms,
        finished_ms: executor.finished_wall_ms,
        argv: executor.spec.argv.clone(),
        user: executor.spec.user.clone(),
        hostname: hostname(view, executor.agent),
        live_tasks: view.registry.tasks_on_agent(executor.agent).filter(|task| task.kind == own).count()
            as u64,
    }
}

/// The resources in outstanding offers, by agent.
pub fn offered_by_agent(view: &View) -> BTreeMap<AgentId, Resources> {
    let mut offered: BTreeMap<AgentId, Resources> = BTreeMap::new();
    for live in view.all_offers() {
        let sum = offered.entry(live.offer.agent).or_default();
        // Offers of one agent are parts of what it has: their sum exists.
        let _ = sum.add(&live.offer.resources.without_revocable().as_declared());
    }
    offered
}

/// An agent as the API shows it. `offered` is the result of [`offered_by_agent`].
pub fn agent_row(view: &View, agent: &Agent, offered: &BTreeMap<AgentId, Resources>) -> AgentRow {
    AgentRow {
        id: agent.id,
        hostname: agent.info.hostname.clone(),
        address: agent.info.address,
        state: match agent.state {
            AgentState::Reachable => Reachability::Reachable,
            AgentState::Unreachable { .. } => Reachability::Unreachable,
        }
        .into(),
        connected: view.connected.contains(&agent.id),
        total: agent.info.resources.clone(),
        used: agent.used.as_declared(),
        offered: offered.get(&agent.id).cloned().unwrap_or_default(),
        attributes: agent.info.published_attributes().into_owned(),
        isolation: agent.info.isolation.clone(),
        version: agent.info.version.clone(),
        registered_ms: agent.registered_wall_ms,
        live_tasks: view.registry.tasks_on_agent(agent.id).count() as u64,
        features: (agent.info.published_features().iter())
            .filter(|it| !agent.info.conditions.missing_features.contains_key(*it))
            .cloned()
            .collect(),
        service: agent.service.name().into(),
        drain: agent.service.drain().map(|drain| DrainRow {
            since_ms: drain.since.wall_ms,
            deadline_ms: drain.deadline.wall_ms,
            remaining_ms: drain.deadline.at.since_ms(view.time),
            returns_ms: match drain.then {
                AfterDrain::Return(end) => Some(end.wall_ms),
                AfterDrain::Stay | AfterDrain::Remove => None,
            },
            remove: drain.then == AfterDrain::Remove,
        }),
        windows: agent.windows.iter().map(window_row).collect(),
        revocable: view.revocable.get(&agent.id).cloned().unwrap_or_default(),
        revocable_used: view.registry.revocable_used(agent),
    }
}

fn window_row(window: &Window) -> WindowRow {
    WindowRow { begins_ms: window.begins.wall_ms, length_ms: window.length_ms, notice_ms: window.notice_ms }
}

/// How many agents take tasks.
pub fn agents_active(registry: &Seen) -> u32 {
    registry.agents().map(|agent| u32::from(agent.takes_tasks())).sum()
}

/// How many agents are deactivated, draining and drained.
pub fn agents_out(registry: &Seen) -> [u32; 3] {
    let mut out = [0; 3];
    for agent in registry.agents() {
        match agent.service {
            AgentService::Active => {}
            AgentService::Deactivated => out[0] += 1,
            AgentService::Draining(_) => out[1] += 1,
            AgentService::Drained(_) => out[2] += 1,
        }
    }
    out
}

/// The name of a framework's state.
pub fn framework_state(framework: &Framework) -> FrameworkPhase {
    match framework.state {
        FrameworkState::Connected => FrameworkPhase::Connected,
        FrameworkState::Disconnected { .. } => FrameworkPhase::Disconnected,
        FrameworkState::Completed { .. } => FrameworkPhase::Completed,
    }
}

/// The outstanding offers.
pub fn offer_rows(view: &View) -> impl Iterator<Item = OfferRow> + '_ {
    let tag = view.registry.cluster().unwrap_or_default().tag();
    view.offers().map(move |live| OfferRow {
        id: live.offer.id.text(tag),
        framework: live.offer.framework,
        agent: live.offer.agent,
        role: live.offer.role.clone(),
        resources: live.offer.resources.as_declared(),
        age_ms: view.time.0.saturating_sub(live.made_at),
    })
}

/// A framework as the API shows it.
pub fn framework_row(view: &View, framework: &Framework) -> FrameworkRow {
    let mut used = Totals::default();
    for task in view.registry.tasks_of_framework(framework.id).filter(|task| !task.is_terminal()) {
        used.add(&task.resources);
    }
    let mut offered = Totals::default();
    for live in view.offers().filter(|live| live.offer.framework == framework.id) {
        offered.add(&live.offer.resources);
    }
    let mut info = framework.info.clone();
    if !view.registry.sees_all() {
        info.roles = view.registry.roles_of(framework).cloned().collect();
    }
    // The released row has one demand for each role.
    let merged = |all: &[proffer_types::demand::Demand]| proffer_types::demand::Demand {
        shapes: all
            .iter()
            .flat_map(|it| &it.shapes)
            .take(proffer_types::demand::SHAPES_MAX)
            .cloned()
            .collect(),
        gang: matches!(all, [only] if only.gang),
    };
    let all = view.demands.get(&framework.id).into_iter().flatten();
    let mut demand =
        std::collections::BTreeMap::from_iter(all.map(|(role, all)| (role.clone(), merged(all))));
    demand.retain(|role, _| info.roles.contains(role));
    // Up to 100,000 IDs, which would not fit into a page.
    demand.values_mut().flat_map(|demand| &mut demand.shapes).for_each(|shape| shape.avoid.clear());
    FrameworkRow {
        id: framework.id,
        demand,
        info,
        state: framework_state(framework).into(),
        principal: framework.owner.principal.to_string(),
        live_tasks: view.registry.live_tasks(framework),
        used: used.resources(),
        offered: offered.resources(),
        registered_ms: framework.registered_wall_ms,
        remaining_ms: match framework.state {
            // The end of time stands for no deadline: the framework ends with its tasks.
            FrameworkState::Disconnected { deadline: ClusterTime(u64::MAX) } => None,
            FrameworkState::Disconnected { deadline } => Some(deadline.since_ms(view.time)),
            FrameworkState::Connected | FrameworkState::Completed { .. } => None,
        },
        completion_reason: framework.completion_reason.clone(),
    }
}

/// The masters as the API shows them.
pub fn master_rows(view: &View) -> Vec<MasterRow> {
    let row = |master: &crate::MasterView| MasterRow {
        id: MasterId(master.id),
        addr: master.address.clone(),
        role: match master.leads {
            Some(true) => MasterRole::Leader,
            Some(false) => MasterRole::Follower,
            None => MasterRole::Unknown,
        }
        .into(),
        index: master.index,
        standing: master.standing.name().into(),
        log_level: master.level,
    };
    view.masters.iter().map(row).collect()
}

/// The counts and resource totals of the cluster's status.
pub fn summary(view: &View) -> StatusSummary {
    let mut summary = StatusSummary {
        leader: view.leader.clone(),
        leader_id: MasterId(view.leader_id),
        term: view.epoch.term,
        masters: master_rows(view),
        agents_active: agents_active(&view.registry),
        agents_out: agents_out(&view.registry),
        ..StatusSummary::default()
    };
    for agent in view.registry.agents() {
        if agent.is_reachable() {
            summary.agents_reachable += 1;
        } else {
            summary.agents_unreachable += 1;
        }
    }
    for task in view.registry.tasks().chain(view.registry.history()) {
        *summary.tasks.entry(task.status.state.name().to_owned()).or_default() += 1;
    }
    for framework in view.registry.frameworks() {
        *summary.frameworks.entry(framework_state(framework).into()).or_default() += 1;
    }
    let (total, used, offered) = sums(&view.registry, view.all_offers());
    summary.free = total.clone().less(&used).less(&offered).less(&idle_volumes(view)).resources();
    summary.total = total.resources();
    summary.used = used.resources();
    summary.offered = offered.resources();
    summary
}

/// The disk space of volumes that no task holds and no offer has, which is not free either.
fn idle_volumes(view: &View) -> Totals {
    let volumes = |resources: &Resources| resources.filter(|attribution| attribution.is_volume());
    let (mut all, mut taken) = (Totals::default(), Totals::default());
    for agent in
        view.registry.agents().filter(|agent| agent.is_reachable() && !agent.claims.volumes.is_empty())
    {
        all.add(&volumes(&agent.total()));
        taken.add(&volumes(&agent.used));
    }
    view.all_offers().iter().for_each(|live| taken.add(&volumes(&live.offer.resources)));
    all.less(&taken)
}

/// What all reachable agents have, what tasks hold of it, and what is in these offers.
pub fn pool(registry: &Seen, offers: &[LiveOffer]) -> (Resources, Resources, Resources) {
    let (total, used, offered) = sums(registry, offers);
    (total.resources(), used.resources(), offered.resources())
}

/// The total, used and offered resources that the caller can see.
pub fn sums(registry: &Seen, offers: &[LiveOffer]) -> (Totals, Totals, Totals) {
    let (mut total, mut used, mut offered) = (Totals::default(), Totals::default(), Totals::default());
    for agent in registry.agents().filter(|agent| agent.is_reachable()) {
        total.add(&agent.info.resources);
        used.add(&agent.used);
    }
    offers.iter().for_each(|live| offered.add(&live.offer.resources));
    (total, used, offered)
}

/// Sums over many agents. Only amounts have one: the same port of two agents is two ports, not one.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    pub scalars: [u64; 4],
    pub custom: BTreeMap<String, u64>,
}

impl Totals {
    /// Revocable amounts are left out, because they are not part of any total.
    pub fn add(&mut self, resources: &Resources) {
        if resources.has_revocable() {
            return self.add(&resources.without_revocable());
        }
        for kind in ScalarKind::ALL {
            let sum = &mut self.scalars[kind as usize];
            *sum = sum.saturating_add(resources.scalar(kind)).min(AMOUNT_MAX);
        }
        for custom in resources.entries().iter().filter_map(|entry| entry.quantities.custom()) {
            for (kind, amount) in &custom.scalars {
                let sum = self.custom.entry(kind.clone()).or_default();
                *sum = sum.saturating_add(*amount).min(AMOUNT_MAX);
            }
        }
    }

    pub fn less(mut self, other: &Self) -> Self {
        for (have, taken) in self.scalars.iter_mut().zip(other.scalars) {
            *have = have.saturating_sub(taken);
        }
        for (kind, have) in &mut self.custom {
            *have = have.saturating_sub(other.custom.get(kind).copied().unwrap_or(0));
        }
        self
    }

    /// The sums as unreserved resources.
    pub fn resources(&self) -> Resources {
        let [cpus, memory, disk, gpus] = self.scalars;
        let custom = Custom { scalars: self.custom.clone(), ..Custom::default() };
        Resources::unreserved(Quantities::scalars(cpus, memory, disk, gpus).with_custom(custom))
    }
}

/// The largest part of any one resource that each framework's tasks hold, in thousandths of the cluster.
pub fn shares(view: &View) -> BTreeMap<FrameworkId, u64> {
    let mut total = Totals::default();
    view.registry.agents().for_each(|agent| total.add(&agent.info.resources));
    let mut used: BTreeMap<FrameworkId, Totals> = BTreeMap::new();
    for (framework, resources) in view.registry.held() {
        used.entry(framework).or_default().add(resources);
    }
    let share = |used: &Totals| {
        let parts = used.scalars.iter().zip(total.scalars);
        let parts = parts.filter(|(_, all)| *all > 0);
        parts.map(|(used, all)| (u128::from(*used) * 1_000 / u128::from(all)) as u64).max().unwrap_or(0)
    };
    used.iter().map(|(framework, used)| (*framework, share(used))).collect()
}
