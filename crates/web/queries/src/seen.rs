//! The state as somebody sees it. Readers get nothing else, so that nobody can forget what is hidden from whom.
//!
//! Agents and masters are there for everybody who may ask for them. What tasks of hidden roles hold shows only in the sums of
//! their agents. Whoever sees everything reads the state itself.

use proffer_broker::LiveOffer;
use proffer_registry::{Access, Registry, Store};
use proffer_types::command::Rejection;
use proffer_types::discovery::Endpoint;
use proffer_types::event::Refused;
use proffer_types::framework::SERVICES_NAME;
use proffer_types::maintenance::GoneAgent;
use proffer_types::record::Task;
use proffer_types::settings::{Name, Setting};
use proffer_types::volume::{PersistentVolume, VolumeName};
use proffer_types::{
    Action, Agent, AgentId, ClusterId, Denied, Framework, FrameworkId, LaunchId, Master, Resources, Role,
    Sight, TaskId,
};
use proffer_wire::admin::v1::ClusterSetting;

/// See the module's documentation. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Seen {
    pub(crate) registry: Registry,
    sight: Sight,
}

impl Seen {
    pub fn new(registry: Registry, sight: Sight) -> Self {
        Self { registry, sight }
    }

    /// The state itself, for whoever sees all of it.
    pub fn whole(&self) -> Option<&Registry> {
        self.sees_all().then_some(&self.registry)
    }

    /// Whether nothing is hidden.
    pub fn sees_all(&self) -> bool {
        self.sight.sees_all()
    }

    pub fn sight(&self) -> &Sight {
        &self.sight
    }

    pub(crate) fn sees(&self, task: &Task) -> bool {
        self.sight.sees_task(task, || self.registry.framework(task.framework))
    }

    /// Whether something may be done to a task that is there.
    pub fn check_task(&self, action: Action, task: &Task) -> Result<(), Denied> {
        self.sight.check_task(action, task, self.registry.framework(task.framework))
    }

    fn only<'a>(&'a self, tasks: impl Iterator<Item = &'a Task> + 'a) -> impl Iterator<Item = &'a Task> + 'a {
        let all = self.sees_all();
        tasks.filter(move |task| all || self.sees(task))
    }

    // What belongs to nobody.

    /// All cluster-wide settings.
    pub fn settings(&self) -> Vec<ClusterSetting> {
        let row = |name: &Name| {
            let Setting { set, imported } = self.registry.setting(*name);
            let warning = match name {
                Name::MetadataRoles => self.metadata_warning(),
                Name::NetworkEncryption => self.encryption_warning(),
                _ => self.edge_warning(*name),
            };
            let state = (*name == Name::NetworkEncryption).then(|| self.encryption().state().to_string());
            proffer_wire::message!(ClusterSetting { name: name.to_string(), set, imported, warning, state })
        };
        Name::ALL.iter().map(row).collect()
    }

    /// The framework that has a name. Any caller can learn that by calling its API.
    pub fn name_owner(&self, name: &str) -> Option<FrameworkId> {
        self.registry.name_owner(name)
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.registry.cluster()
    }

    pub fn time(&self) -> proffer_types::ClusterTime {
        self.registry.time()
    }

    pub fn applied(&self) -> u64 {
        self.registry.applied()
    }

    pub fn masters(&self) -> &[Master] {
        self.registry.masters()
    }

    /// Accounts, tokens and keys, of which their service shows each administrator his own.
    pub fn access(&self) -> &Access {
        self.registry.access()
    }

    pub fn agent(&self, id: AgentId) -> Option<&Agent> {
        self.registry.agent(id)
    }

    pub fn agents(&self) -> impl Iterator<Item = &Agent> + '_ {
        self.registry.agents()
    }

    pub fn agents_len(&self) -> usize {
        self.registry.agents_len()
    }

    pub fn gone_agent(&self, id: AgentId) -> Option<&GoneAgent> {
        self.registry.gone_agent(id)
    }

    /// Where the ports of a task are reached.
    pub fn endpoints(&self, task: &Task) -> Vec<Endpoint> {
        crate::endpoints::of_task(&self.registry, task)
    }

    /// The name of a task's framework, if the task's DNS names are under it.
    pub fn domain(&self, task: &Task) -> Option<&str> {
        crate::endpoints::domain(&self.registry, task.framework)
    }

    // Frameworks.

    pub fn framework(&self, id: FrameworkId) -> Option<&Framework> {
        self.registry.framework(id).filter(|framework| self.sight.sees_framework(framework))
    }

    pub fn frameworks(&self) -> impl Iterator<Item = &Framework> + '_ {
        let all = self.sees_all();
        self.registry.frameworks().filter(move |framework| all || self.sight.sees_framework(framework))
    }

    /// A framework's stored state, which only its owner may read.
    pub fn store(&self, id: FrameworkId) -> Result<Store, Refused> {
        let framework = self.registry.framework(id).ok_or(Refused::Rejected(Rejection::UnknownFramework))?;
        let completed = framework.is_completed().then_some(Rejection::FrameworkCompleted);
        if let Some(rejection) = framework.refusal(self.sight.caller()).or(completed) {
            return Err(Refused::Rejected(rejection));
        }
        self.sight.check_framework(Action::RunFramework, framework)?;
        Ok(self.registry.store(id))
    }

    /// The roles of a framework that may be known.
    pub fn roles_of<'a>(&'a self, framework: &'a Framework) -> impl Iterator<Item = &'a Role> + 'a {
        let all = self.sees_all();
        framework.info.roles.iter().filter(move |role| all || self.sight.sees_role(role, framework))
    }

    /// How many tasks of a framework have not ended.
    pub fn live_tasks(&self, framework: &Framework) -> u64 {
        if self.sees_all() {
            return framework.live_tasks;
        }
        self.tasks_of_framework(framework.id).filter(|task| !task.is_terminal()).count() as u64
    }

    /// The cluster version.
    pub fn level(&self) -> u32 {
        self.registry.level()
    }

    // Tasks and executors.

    pub fn task(&self, launch: LaunchId) -> Option<&Task> {
        self.registry.task(launch).filter(|task| self.sees(task))
    }

    pub fn tasks(&self) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.tasks())
    }

    pub fn history(&self) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.history())
    }

    pub fn launches(&self) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.launches())
    }

    pub fn executors(&self) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.executors())
    }

    pub fn executor_history(&self) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.executor_history())
    }

    pub fn tasks_of_framework(&self, framework: FrameworkId) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.tasks_of_framework(framework))
    }

    pub fn history_of_framework(&self, framework: FrameworkId) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.history_of_framework(framework))
    }

    pub fn tasks_on_agent(&self, agent: AgentId) -> impl Iterator<Item = &Task> + '_ {
        self.only(self.registry.tasks_on_agent(agent))
    }

    pub fn task_by_name(&self, framework: FrameworkId, name: &TaskId) -> Option<&Task> {
        self.registry.task_by_name(framework, name).filter(|task| self.sees(task))
    }

    /// A task that the caller knows from the API of services, which shows it to everyone with a grant on its role. It is
    /// only for naming the missing grant: [`Self::check_task`] still decides.
    pub fn task_of_service(&self, framework: FrameworkId, name: &TaskId) -> Option<&Task> {
        self.registry.name_owner(SERVICES_NAME).filter(|owner| *owner == framework)?;
        let finished = || self.registry.history_of_framework(framework).find(|task| task.task_id == *name);
        let task = self.registry.task_by_name(framework, name).or_else(finished)?;
        let role = task.role.tenant().unwrap_or_else(|| task.role.clone());
        self.sight.sees(Action::ViewTasks, &role, || true).then_some(task)
    }

    /// What all tasks that have not ended hold, hidden ones too, to be summed up.
    pub fn held(&self) -> impl Iterator<Item = (FrameworkId, &Resources)> + '_ {
        let live = self.registry.tasks().filter(|task| !task.is_terminal());
        live.map(|task| (task.framework, &task.resources))
    }

    /// The revocable resources that all tasks on an agent hold. Like its `used`, this includes hidden tasks.
    pub fn revocable_used(&self, agent: &Agent) -> Resources {
        let mut sum = Resources::new();
        for task in self.registry.launches_on_agent(agent.id).filter(|task| task.resources.has_revocable()) {
            // The sum of what was offered cannot overflow.
            let _ = sum.add(&task.resources.revocable_part());
        }
        sum
    }

    // Volumes.

    /// The volume with this name, if it may be viewed.
    pub fn volume(&self, name: &VolumeName) -> Option<&PersistentVolume> {
        self.registry.volume(name).filter(|_| self.sight.sees_volumes(name.role()))
    }

    /// The move of a volume that may be viewed.
    pub fn volume_move(&self, name: &VolumeName) -> Option<&proffer_types::claim::Move> {
        self.registry.volume_move(name).filter(|_| self.sight.sees_volumes(name.role()))
    }

    /// The volumes that may be viewed, by name.
    pub fn volumes(&self) -> impl Iterator<Item = &PersistentVolume> + '_ {
        self.registry.volumes().filter(|volume| self.sight.sees_volumes(volume.info.name.role()))
    }

    /// Whether any task uses a volume, and those of them that may be viewed.
    pub fn volume_users<'a>(
        &'a self,
        volume: &'a PersistentVolume,
    ) -> (bool, impl Iterator<Item = &'a Task> + 'a) {
        let mut users = self.registry.volume_users(volume).peekable();
        (users.peek().is_some(), self.only(users))
    }

    /// Whether the framework that created a volume or reservation is completed.
    pub fn is_orphan(&self, creator: Option<FrameworkId>) -> bool {
        self.registry.is_orphan(creator)
    }

    // Roles.

    /// Whether a role's settings and sums may be viewed: any grant on the role is enough.
    pub fn sees_role(&self, role: &Role) -> bool {
        self.sight.sees(Action::ViewFrameworks, role, || true)
    }

    /// The roles that may be viewed and whose settings are not the defaults.
    pub fn roles(&self) -> impl Iterator<Item = (&Role, &proffer_types::roles::RoleSettings)> + '_ {
        self.registry.roles().filter(|(role, _)| self.sees_role(role))
    }

    /// The state itself, to compute sums and causes from. Readers check [`Self::sees_role`] before they show a role's.
    pub(crate) fn unfiltered(&self) -> &Registry {
        &self.registry
    }

    /// The sums of all roles, hidden ones too. Readers check [`Self::sees_role`] before they show one.
    pub(crate) fn ledger(&self, offers: &[LiveOffer]) -> crate::roles::Ledger<'_> {
        crate::roles::Ledger::new(&self.registry, offers)
    }

    // Offers.

    /// Whether an offer may be known.
    pub fn sees_offer(&self, live: &LiveOffer) -> bool {
        let is_own = || {
            let framework = self.registry.framework(live.offer.framework);
            framework.is_some_and(|framework| framework.owner.is(self.sight.caller()))
        };
        self.sight.sees(Action::ViewFrameworks, &live.offer.role, is_own)
    }
}
