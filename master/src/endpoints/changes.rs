//! Derives the changes of the endpoint table from those of the registry, at a cost that does not depend on the size of either.

use std::collections::{BTreeMap, BTreeSet};

use proffer_registry::Registry;
use proffer_types::discovery::{self, FloatingVip, Record, TaskRecord, VIPS_MAX, VipTarget};
use proffer_types::framework::SERVICES_NAME;
use proffer_types::{Agent, AgentId, FrameworkId, LaunchId};

use super::table::{Changes, Entry};

/// Agents that are in the table. Every agent gets all of them, so more would make the cost grow with the square of their number.
const AGENTS_MAX: usize = 1_000;
/// The size up to which a cluster on the loopback, as that of `proffer dev`, always lists its agents.
const LOCAL_AGENTS_MAX: usize = 256;

/// The names and floating VIPs of the frameworks that have a DNS domain.
type Domains = BTreeMap<FrameworkId, (String, Vec<FloatingVip>)>;

/// Remembers what the table was last derived from.
#[derive(Default)]
pub(super) struct Tracker {
    /// `None` if the next table must be derived in full.
    before: Option<(Registry, Domains)>,
    /// The ids of the table's records.
    tasks: BTreeSet<LaunchId>,
    agents: Vec<AgentId>,
    /// The records of networks and tunnels.
    overlay: BTreeMap<u64, Record>,
}

impl Tracker {
    /// The records that may differ from those at the last call.
    pub(super) fn advance(&mut self, registry: &Registry) -> Changes {
        let owners = registry.name_owners().filter(|owner| discovery::is_domain(&owner.info.name));
        let domains: Domains = owners
            .map(|owner| (owner.id, (owner.info.name.clone(), floating_vips(registry, owner.id))))
            .collect();
        let (launches, have_agents_changed) = self.changed(registry, &domains);
        let (was_empty, mut changes) = (self.tasks.is_empty(), Changes::new());
        for launch in launches {
            if let Some(record) = task_record(registry, &domains, launch) {
                self.tasks.insert(launch);
                changes.insert(launch.0, Some(Entry::new(launch.0, &record)));
            } else if self.tasks.remove(&launch) {
                changes.insert(launch.0, None);
            }
        }
        if have_agents_changed || was_empty != self.tasks.is_empty() {
            changes.extend(self.agents.drain(..).map(|agent| (agent.0, None)));
            let listed = registry.agents().filter_map(|agent| Some((agent.id, agent_record(agent)?)));
            let is_needed = !self.tasks.is_empty() || is_local(registry);
            for (agent, record) in listed.take(if is_needed { AGENTS_MAX } else { 0 }) {
                self.agents.push(agent);
                changes.insert(agent.0, Some(Entry::new(agent.0, &record)));
            }
        }
        let overlay = super::overlay::records(registry);
        let removed = self.overlay.keys().filter(|key| !overlay.contains_key(key));
        changes.extend(removed.map(|key| (*key, None)));
        let changed = overlay.iter().filter(|(key, record)| self.overlay.get(key) != Some(record));
        changes.extend(changed.map(|(key, record)| (*key, Some(Entry::new(*key, record)))));
        self.overlay = overlay;
        self.before = (!domains.is_empty() || has_networks(registry)).then(|| (registry.clone(), domains));
        changes
    }

    /// The launches whose records may have changed, and whether that of an agent may have.
    fn changed(&self, registry: &Registry, domains: &Domains) -> (BTreeSet<LaunchId>, bool) {
        let Some((before, domains_before)) = &self.before else {
            // Aliases in a network need no domain.
            let frameworks = registry.frameworks().map(|framework| framework.id);
            let listed = frameworks.filter(|id| domains.contains_key(id) || has_networks(registry));
            let tasks = listed.flat_map(|framework| registry.launches_of_framework(framework));
            return (tasks.map(|task| task.launch_id).chain(self.tasks.iter().copied()).collect(), true);
        };
        let mut launches: BTreeSet<LaunchId> = registry.launches_changed_since(before).collect();
        let frameworks = domains.keys().chain(domains_before.keys());
        for framework in frameworks.filter(|id| domains.get(id) != domains_before.get(id)) {
            launches.extend(registry.launches_of_framework(*framework).map(|task| task.launch_id));
        }
        let mut have_agents_changed = false;
        for id in registry.agents_changed_since(before) {
            let [old, new] = [before, registry].map(|registry| registry.agent(id));
            have_agents_changed |= old.and_then(agent_record) != new.and_then(agent_record);
            let in_tasks = |agent: &Agent| (agent.info.address, agent.is_silent());
            if old.map(in_tasks) != new.map(in_tasks) {
                launches.extend(registry.launches_on_agent(id).map(|task| task.launch_id));
            }
        }
        (launches, have_agents_changed)
    }
}

fn task_record(registry: &Registry, domains: &Domains, launch: LaunchId) -> Option<Record> {
    let task = registry.task(launch).filter(|task| !task.is_executor() || task.network().is_some())?;
    let (domain, floating) = domains.get(&task.framework).map_or(("", &[][..]), |it| (&it.0, &it.1));
    let agent = registry.agent(task.agent)?;
    let mut record = TaskRecord::of(task, agent.info.address?, domain, agent.is_silent())?;
    if let Some(member) = &mut record.member
        && !registry.network(member.network).is_some_and(is_of_one_team)
    {
        // A static address takes the connections of the whole network, also those that are meant for a machine outside it.
        member.stable_names.retain(|name| name.parse::<std::net::Ipv4Addr>().is_err());
    }
    let may_declare =
        |it: &FloatingVip| matches!(&it.target, VipTarget::Role(role) if role == record.role.as_str());
    for (_, port) in record.ports.iter_mut().chain(record.member.iter_mut().flat_map(|it| &mut it.ports)) {
        port.vips.retain(|vip| floating.iter().all(|it| it.vip.name != vip.name || may_declare(it)));
        let own = floating.iter().filter(|it| match &it.target {
            VipTarget::Task { id, port: name } => id == task.task_id.as_str() && *name == port.name,
            VipTarget::Role(_) => false,
        });
        port.vips.extend(own.map(|it| it.vip.clone()));
        port.vips.truncate(VIPS_MAX);
    }
    Some(Record::Task(record))
}

fn is_of_one_team(network: &proffer_types::network::NamedNetwork) -> bool {
    network.roles.iter().all(|role| *role != proffer_types::Role::star() && role.team() == network.team())
}

fn floating_vips(registry: &Registry, framework: FrameworkId) -> Vec<FloatingVip> {
    if registry.name_owner(SERVICES_NAME) != Some(framework) {
        return Vec::new();
    }
    let store = registry.store(framework);
    store.scan(FloatingVip::PREFIX, "").filter_map(|it| FloatingVip::from_state(&it.key, &it.value)).collect()
}

fn has_networks(registry: &Registry) -> bool {
    registry.networks().next().is_some()
}

/// Whether the agents share one machine. No other DNS server knows their names then.
fn is_local(registry: &Registry) -> bool {
    let addresses =
        registry.agents().filter(|agent| agent.is_reachable()).filter_map(|agent| agent.info.address);
    addresses.enumerate().all(|(index, address)| index < LOCAL_AGENTS_MAX && address.is_loopback())
}

fn agent_record(agent: &Agent) -> Option<Record> {
    let address = agent.info.address.filter(|_| agent.is_reachable())?;
    Some(Record::Agent { hostname: agent.info.hostname.clone(), address })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proffer_types::command::{AcceptPart, Attach, CallId, Command, Entry as LogEntry, Launch, Operation};
    use proffer_types::record::{Status, TaskSpec};
    use proffer_types::{
        AgentInfo, BootId, Caller, ClusterTime, FrameworkInfo, Reason, RequestId, Resources, Role, Source,
        TaskId, TaskLaunch, TaskState,
    };
    use prost::Message;

    use super::super::table::Table;
    use super::super::table::tests::received;
    use super::*;

    #[derive(Default)]
    struct Lab {
        registry: Registry,
        tracker: Tracker,
        table: Table,
    }

    impl Lab {
        /// A framework with a domain, and two agents.
        fn new() -> (Self, [AgentId; 2]) {
            let mut lab = Self::default();
            let info =
                FrameworkInfo { name: "web".into(), roles: vec![Role::star()], ..FrameworkInfo::default() };
            lab.apply(Command::ClaimName { origin: RequestId(9), info, expired: None });
            let agents = [1, 2].map(|n| {
                let resources = Resources::parse("cpus:100").expect("resources");
                let (instance, info) = (RequestId(n), AgentInfo { resources, ..AgentInfo::default() });
                lab.apply(Command::RegisterAgent { instance, info, boot_id: BootId(1) });
                let agent = lab.registry.agent_by_instance(instance).expect("it is registered").id;
                lab.attach(agent, n as u8);
                agent
            });
            (lab, agents)
        }

        fn apply(&mut self, command: Command) {
            let entry =
                LogEntry { term: 1, time: ClusterTime(0), wall_ms: 0, caller: Caller::anonymous(), command };
            let changes = self.registry.apply(self.registry.applied() + 1, 1, &entry);
            assert!(!matches!(changes[..], [proffer_registry::Change::Rejected { .. }]), "{changes:?}");
        }

        fn attach(&mut self, agent: AgentId, host: u8) {
            let Agent { instance, mut info, boot_id, last_seq, .. } =
                self.registry.agent(agent).expect("known").clone();
            info.address = Some([192, 0, 2, host].into());
            let digest = self.registry.digest_of_agent(agent, last_seq);
            self.apply(Command::AttachAgent(Attach {
                agent,
                instance,
                info,
                boot_id,
                last_seq,
                digest,
                held: None,
            }));
        }

        fn call(&self) -> CallId {
            let (framework, seq) = (self.registry.frameworks().next().expect("one"), self.registry.applied());
            CallId { framework: framework.id, session: framework.session, seq, done_below: seq, content: seq }
        }

        fn run(&mut self, agent: AgentId) -> LaunchId {
            let resources = Resources::parse("cpus:0.01").expect("resources");
            let mut spec =
                TaskSpec { argv: vec!["true".into()], resources: resources.clone(), ..TaskSpec::default() };
            spec.discovery.names.push("shop".into());
            let task_id = TaskId::new(&format!("t{}", self.registry.applied())).expect("a name");
            let task = TaskLaunch { task_id, name: String::new(), env: BTreeMap::new(), array: None };
            let operations = vec![Operation::Launch(Launch { spec: Arc::new(spec), tasks: vec![Ok(task)] })];
            let parts = vec![AcceptPart { agent, role: Role::star(), offered: resources, operations }];
            self.apply(Command::Accept { call: self.call(), atomic: false, parts });
            let launch = LaunchId(self.registry.last_id());
            self.report(launch, 1, TaskState::Running);
            launch
        }

        fn report(&mut self, launch: LaunchId, task_seq: u32, state: TaskState) {
            let agent = self.registry.task(launch).expect("it was launched").agent;
            let attachment = self.registry.agent(agent).expect("known").attachment;
            let status = Status { task_seq, ..Status::new(state, Reason::None, Source::Task) };
            self.apply(Command::Statuses { agent, attachment, statuses: vec![(launch, status)] });
        }

        /// Updates the table, which must equal one that is derived in full. Returns how many records were derived, and how
        /// many bytes an agent gets.
        fn publish(&mut self) -> (usize, usize) {
            let (digest, changes) = (self.table.digest(), self.tracker.advance(&self.registry));
            let derived = changes.len();
            self.table.apply(changes);
            let mut whole = Table::default();
            whole.apply(Tracker::default().advance(&self.registry));
            assert_eq!(self.table.digest(), whole.digest());
            (derived, received(&mut self.table, digest, false).iter().map(|part| part.encoded_len()).sum())
        }
    }

    #[test]
    fn the_cost_of_a_change_does_not_depend_on_the_number_of_endpoints() {
        for endpoints in [10, 2_000] {
            let (mut lab, [agent, _]) = Lab::new();
            let launches: Vec<LaunchId> = (0..endpoints).map(|_| lab.run(agent)).collect();
            assert_eq!(lab.publish().0, endpoints + 2);
            lab.run(agent);
            let added = lab.publish();
            lab.report(launches[endpoints / 2], 2, TaskState::Finished);
            let removed = lab.publish();
            assert!(matches!([added, removed], [(1, 30..64), (1, 1..20)]), "{added:?} {removed:?}");
            lab.apply(Command::Tick);
            assert_eq!(lab.publish(), (0, 0));
        }
    }

    #[test]
    fn changes_of_agents_and_frameworks_reach_the_table() {
        let (mut lab, [first, second]) = Lab::new();
        assert_eq!(lab.publish(), (0, 0), "agents are listed only beside tasks");
        let launch = lab.run(first);
        lab.run(second);
        lab.publish();
        lab.attach(first, 7);
        assert_ne!(lab.publish().1, 0);
        let attachment = lab.registry.agent(second).expect("known").attachment;
        lab.apply(Command::MarkUnreachable { agent: second, attachment });
        assert_ne!(lab.publish().1, 0);
        lab.run(first);
        lab.report(launch, 2, TaskState::Finished);
        assert_ne!(lab.publish().1, 0);
        lab.apply(Command::Teardown { call: lab.call() });
        lab.publish();
        assert_eq!(lab.table.digest(), 0);
    }
}
