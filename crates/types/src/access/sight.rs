//! What somebody sees and may change, object by object.

use std::sync::Arc;

use super::{Action, Denied, Object, Permission, Policy, Subtree};
use crate::container::UserNamespace;
use crate::network::NamedNetwork;
use crate::record::{Grant, Rights, Task, TaskSpec};
use crate::{Caller, CallerKind, Framework, Resources, Role};

/// Who asks, and with which rights. Whoever sees everything is asked nothing more.
#[derive(Clone, Debug)]
pub struct Sight {
    caller: Caller,
    rights: Rights,
    sees_all: bool,
    /// The other accounts whose frameworks count as the caller's own.
    included: Vec<Arc<str>>,
}

impl Sight {
    /// What this caller sees and may do.
    pub fn new(caller: Caller, rights: Rights) -> Self {
        let sees = |action| rights.allow(action, Object::Cluster);
        let sees_all =
            rights == Rights::Master || [Action::ViewTasks, Action::ViewFrameworks].map(sees) == [true; 2];
        Self { caller, rights, sees_all, included: Vec::new() }
    }

    /// The same caller, to whom the frameworks of these accounts belong too. It cannot subscribe for them.
    #[must_use]
    pub fn including(self, accounts: Vec<Arc<str>>) -> Self {
        Self { included: accounts, ..self }
    }

    fn owns(&self, framework: &Framework) -> bool {
        let owner = &framework.owner;
        owner.is(&self.caller)
            || (owner.kind == CallerKind::Account && self.included.contains(&owner.principal))
    }

    /// The master itself, for its own timers and figures.
    pub fn master() -> Self {
        Self::new(Caller::master(), Rights::Master)
    }

    /// Who asks.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// With which rights.
    pub fn rights(&self) -> &Rights {
        &self.rights
    }

    /// Whether nothing is hidden.
    pub fn sees_all(&self) -> bool {
        self.sees_all
    }

    /// Whether something may be done at all.
    pub fn may(&self, permission: impl Into<Permission>, object: Object<'_>) -> bool {
        self.rights.allow(permission, object)
    }

    /// Whether something may be done.
    ///
    /// # Errors
    /// It may not.
    pub fn check(&self, permission: impl Into<Permission>, object: Object<'_>) -> Result<(), Denied> {
        let permission = permission.into();
        if self.may(permission, object) {
            return Ok(());
        }
        self.rights.authorize(&self.caller, permission, object).map(drop)
    }

    /// Checks that the caller may give or withdraw a grant, or create a token that has it.
    ///
    /// # Errors
    /// The caller does not administer its scope, or lacks one of its permissions.
    pub fn check_delegation(&self, grant: &Grant) -> Result<(), Denied> {
        let check = |permission: Permission, roles: &Subtree| match roles {
            Subtree::All => self.check(permission, Object::Cluster),
            Subtree::Below(role) => self.check(permission, Object::Role { role, own: false, user: None }),
        };
        check(Permission::ChangeAccess, &grant.scope())?;
        grant.permissions.iter().try_for_each(|permission| check(*permission, &grant.roles))
    }

    /// Checks that the caller may change a network of these roles. `*` needs a grant on the whole cluster.
    ///
    /// # Errors
    /// One of them is out of reach.
    pub fn check_network(&self, roles: &[Role]) -> Result<(), Denied> {
        let permission = Permission::ChangeNetworks;
        if roles.contains(&Role::star()) {
            return self.check(permission, Object::Cluster);
        }
        roles
            .iter()
            .try_for_each(|role| self.check(permission, Object::Role { role, own: false, user: None }))
    }

    /// Whether this caller has a grant on a role that may join the network.
    pub fn sees_network(&self, network: &NamedNetwork) -> bool {
        let Rights::Granted(grants) = &self.rights else { return self.sees_all };
        grants.iter().any(|grant| match &grant.roles {
            Subtree::All => true,
            Subtree::Below(own) => {
                network.admits(own) || network.roles.iter().any(|role| grant.roles.covers(role))
            }
        })
    }

    /// Whether a framework is there for this caller: one of its roles is enough.
    pub fn sees_framework(&self, framework: &Framework) -> bool {
        self.sees_all || framework.info.roles.iter().any(|role| self.sees_role(role, framework))
    }

    /// Whether this caller may know that a framework is in a role.
    pub fn sees_role(&self, role: &Role, framework: &Framework) -> bool {
        self.sees(Action::ViewFrameworks, role, || self.owns(framework))
    }

    /// Whether a task, or an executor, is there for this caller. `framework` finds its framework.
    pub fn sees_task<'a>(&self, task: &Task, framework: impl FnOnce() -> Option<&'a Framework>) -> bool {
        self.sees(Action::ViewTasks, &task.role, || framework().is_some_and(|it| self.owns(it)))
    }

    /// Whether this caller may see a role's volumes and reservations.
    pub fn sees_volumes(&self, role: &Role) -> bool {
        self.sees(Action::ViewVolumes, role, || false)
    }

    /// Whether this caller may see something in a role. `is_own` tells whether it belongs to a framework of the caller.
    pub fn sees(&self, action: Action, role: &Role, is_own: impl FnOnce() -> bool) -> bool {
        let may = |own| self.may(action, Object::Role { role, own, user: None });
        self.sees_all || may(false) || (may(true) && is_own())
    }

    /// Whether something may be done to a task of this framework. Entering it is doing something as its Unix user.
    ///
    /// # Errors
    /// It may not.
    pub fn check_task(
        &self,
        action: Action,
        task: &Task,
        framework: Option<&Framework>,
    ) -> Result<(), Denied> {
        let own = framework.is_some_and(|framework| self.owns(framework));
        let default = framework.map_or("", |framework| framework.info.user.as_str());
        let run_as =
            if action == Action::EnterTask { RunAs::of(&task.spec, default) } else { RunAs::default() };
        self.check_as(action, &task.role, own, run_as)
    }

    /// Checks that the caller may launch or enter a task with this identity on its node.
    ///
    /// # Errors
    /// The first permission that the caller lacks.
    pub fn check_as(&self, action: Action, role: &Role, own: bool, run_as: RunAs<'_>) -> Result<(), Denied> {
        // A privileged task is root whichever user it names, so the permission includes that user.
        let user = run_as.user.filter(|user| !(run_as.privileged && *user == "root"));
        let object = Object::Role { role, own, user };
        if run_as.privileged {
            self.check(Permission::LaunchPrivileged, object)?;
        }
        self.check(action, object)
    }

    /// Checks that a command may be run in a task as `user`. As with a launch, any user of a user namespace is allowed.
    ///
    /// # Errors
    /// The caller has no grant for that user of the node.
    pub fn check_exec_user(
        &self,
        task: &Task,
        framework: Option<&Framework>,
        user: &str,
    ) -> Result<(), Denied> {
        let own = framework.is_some_and(|framework| self.owns(framework));
        let of_task = RunAs::of(&task.spec, "");
        self.check_as(
            Action::EnterTask,
            &task.role,
            own,
            RunAs { user: of_task.user.and(Some(user)), ..of_task },
        )
    }

    /// Whether something may be done to all roles of a framework.
    ///
    /// # Errors
    /// One of them is out of reach.
    pub fn check_framework(&self, action: Action, framework: &Framework) -> Result<(), Denied> {
        self.check_roles(action, &framework.info.roles, self.owns(framework))
    }

    /// Whether something may be done in all of these roles.
    ///
    /// # Errors
    /// One of them is out of reach.
    pub fn check_roles(&self, action: Action, roles: &[Role], own: bool) -> Result<(), Denied> {
        roles.iter().try_for_each(|role| self.check(action, Object::Role { role, own, user: None }))
    }

    /// Checks that the caller may run a framework in every role, as the owner of `name` must.
    ///
    /// # Errors
    /// No grant covers all roles.
    pub fn check_every_role(&self, name: &str) -> Result<(), Denied> {
        let action = Action::RunFramework;
        let Rights::Granted(grants) = &self.rights else { return self.check(action, Object::Any) };
        let everywhere = grants.iter().filter(|grant| grant.roles == Subtree::All).cloned().collect();
        if Rights::Granted(everywhere).allow(action, Object::Any) {
            return Ok(());
        }
        let needed = Some(Box::new(Grant::new(Policy::Framework, Subtree::All, Vec::new())));
        let object = format!("in all roles, which the name `{name}` requires");
        Err(Denied { caller: self.caller.clone(), permission: action.into(), object, needed })
    }

    /// Whether a task of this spec may be launched in a role. `default` is its framework's user.
    pub fn may_launch(&self, role: &Role, spec: &TaskSpec, default: &str) -> bool {
        let secrets = spec.container.all_secrets().map(|(role, _)| role);
        let may_use = |role| self.may(Action::UseSecret, Object::Role { role, own: true, user: None });
        self.check_as(Action::Launch, role, true, RunAs::of(spec, default)).is_ok()
            && secrets.into_iter().all(may_use)
            && [Some(spec), spec.executor.as_ref().map(|executor| &*executor.spec)]
                .into_iter()
                .flatten()
                .all(|spec| self.check_ports(Action::Launch, role, &spec.resources).is_ok())
    }

    /// Checks that `role` may hold the ports in `resources`. A tenant of the public agents must not take the edge proxy's.
    ///
    /// # Errors
    /// The caller has no grant on all of `slave_public`.
    pub fn check_ports(&self, action: Action, role: &Role, resources: &Resources) -> Result<(), Denied> {
        match resources.has_privileged_port() && role.tenant().is_some() {
            true => self.check(action, Object::Role { role: &Role::public(), own: true, user: None }),
            false => Ok(()),
        }
    }
}

/// The identity of a task on its node.
#[derive(Clone, Copy, Debug, Default)]
#[doc(hidden)]
pub struct RunAs<'a> {
    /// The node's Unix user; `None` in a user namespace.
    pub user: Option<&'a str>,
    pub privileged: bool,
}

impl<'a> RunAs<'a> {
    /// `default` is the user of the task's framework.
    pub fn of(spec: &'a TaskSpec, default: &'a str) -> Self {
        // An executor runs its tasks as itself.
        let spec = spec.executor.as_ref().map_or(spec, |executor| &*executor.spec);
        let named = [spec.user.as_str(), default].into_iter().find(|user| !user.is_empty());
        if spec.host_access.is_elevated() {
            return Self { user: named.or(Some("root")), privileged: true };
        }
        let has_namespace = match spec.container.users {
            UserNamespace::Private => true,
            UserNamespace::Default => !spec.container.image.is_empty(),
            UserNamespace::Host => false,
        };
        Self { user: named.or(Some("nobody")).filter(|_| !has_namespace), privileged: false }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::SecretFile;
    use crate::record::ExecutorSpec;
    use crate::{CallerKind, ExecutorId};

    fn account(name: &str, grants: &[&str]) -> Sight {
        let caller = Caller { principal: name.into(), kind: CallerKind::Account, revision: 7 };
        let grants = grants.iter().map(|grant| Grant::parse(grant).expect("a grant"));
        Sight::new(caller, Rights::Granted(grants.collect()))
    }

    fn role(name: &str) -> Role {
        Role::new(name).expect("a role")
    }

    #[test]
    fn who_has_everything_is_asked_nothing() {
        for rights in [Rights::Open, Rights::Tolerated, Rights::Root] {
            assert!(Sight::new(Caller::anonymous(), rights).sees_all());
        }
        assert!(Sight::master().sees_all());
        let whole = ["viewer:/", "framework:/", "operator:/", "admin:/", "admin:eng"]
            .map(|g| account("a", &[g]).sees_all());
        assert_eq!(whole, [true, false, true, true, false]);
        assert!(!Sight::new(Caller::anonymous(), Rights::Nobody).sees_all());
    }

    #[test]
    fn what_is_of_another_role_or_another_framework_is_not_there() {
        let (eng, longer) = (role("eng"), role("engineering"));
        let sees = |sight: &Sight, role, own| sight.sees(Action::ViewTasks, role, || own);
        let viewer = account("ci", &["viewer:eng"]);
        assert!(sees(&viewer, &eng, false) && !sees(&viewer, &longer, true));
        let framework = account("ci", &["framework:eng"]);
        assert!(
            sees(&framework, &eng, true)
                && !sees(&framework, &eng, false)
                && !sees(&framework, &longer, true)
        );
    }

    #[test]
    fn a_grant_without_modifiers_has_privileges_only_with_any_user() {
        let (eng, mut spec) = (role("eng"), TaskSpec::default());
        let mut access =
            crate::host_access::HostAccess { cap_drop: vec!["ALL".into()], ..Default::default() };
        let with = |users: &[&str]| {
            let users = users.iter().map(|user| (*user).to_owned()).collect();
            let grant = Grant::new(Policy::Admin, Subtree::Below(role("eng")), users);
            Sight::new(Caller::anonymous(), Rights::Granted([grant].into()))
        };
        spec.set_host_access(&access);
        assert!(with(&[]).may_launch(&eng, &spec, ""));
        access.cap_add.push("NET_ADMIN".into());
        spec.set_host_access(&access);
        assert!(!with(&["nobody", "root"]).may_launch(&eng, &spec, ""));
        let any = with(&[Grant::ANY_USER]);
        assert!(any.may_launch(&eng, &spec, "") && !any.may_launch(&role("ads"), &spec, ""));
        let executor = crate::record::ExecutorSpec {
            id: crate::ExecutorId::new("e").expect("an id"),
            spec: spec.into(),
        };
        assert!(!with(&[]).may_launch(
            &eng,
            &TaskSpec { executor: Some(executor), ..TaskSpec::default() },
            ""
        ));
    }

    #[test]
    fn a_program_is_launched_as_the_user_that_it_will_be() {
        let eng = role("eng");
        let spec = |user: &str| TaskSpec { user: user.into(), ..TaskSpec::default() };
        let sight = account("ci", &["framework:eng"]);
        let may = |spec: &TaskSpec, default| sight.may_launch(&eng, spec, default);
        assert!(may(&spec(""), "") && may(&spec("nobody"), "root") && !may(&spec(""), "root"));
        assert!(!may(&spec("root"), ""));
        // What is root in there only.
        let mut private = spec("root");
        private.container.users = UserNamespace::Private;
        assert!(may(&private, "root") && !sight.may_launch(&role("engineering"), &private, ""));
        // Secrets are their role's.
        let with = |role: &str| {
            let secret =
                SecretFile { role: Role::new(role).expect("a role"), name: "db".into(), file: "db".into() };
            let mut spec = spec("");
            spec.container.secrets = vec![secret];
            spec
        };
        assert!(may(&with("eng"), "") && may(&with("eng/web"), "") && !may(&with("engineering"), ""));
        // An executor's tasks run as it does, whatever they say.
        let executor =
            |user| ExecutorSpec { id: ExecutorId::new("x").expect("a name"), spec: spec(user).into() };
        let by = |user, own| TaskSpec { executor: Some(executor(user)), ..spec(own) };
        assert!(may(&by("", "root"), "") && !may(&by("root", ""), ""));
    }
}
