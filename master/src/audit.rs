//! The audit log: what people, programs and root have changed, and whom this master has refused. Each master writes its own,
//! from the entries that it applies.

mod writer;

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use proffer_records::AuditLine;
use proffer_records::text::time;
use proffer_registry::{AccessChange, Change, Registry};
use proffer_types::access::Permission;
use proffer_types::access::provider::{ProviderOrder, claims_text};
use proffer_types::access::{AccessOrder, Action};
use proffer_types::call::Call;
use proffer_types::claim::ClaimOrder;
use proffer_types::command::{Command, Entry, Operation};
use proffer_types::network::NetworkOrder;
use proffer_types::record::TaskSpec;
use proffer_types::{AgentId, Caller, CallerKind, CellTag};
use tokio::sync::oneshot;
use tracing::warn;

use writer::Writer;

/// The name of the log in the data directory. Older parts have a number behind it.
pub(crate) const FILE: &str = "audit.jsonl";
/// Lines that wait for the disk.
const WAITING_MAX: usize = 4_096;
/// Refusals that are written in a second, and as many readings: nobody may fill the disk.
const LOCAL_PER_SECOND: u32 = 10;

/// What an entry did that has to be known afterwards; `None` for what masters and nodes do by themselves, and for what
/// frameworks do in their sessions, which the tasks' records tell. [`privileged`] is the exception.
pub(crate) fn line(index: u64, cell: CellTag, entry: &Entry, changes: &[Change]) -> Option<AuditLine> {
    let by_somebody = !matches!(entry.caller.kind, CallerKind::Master | CallerKind::Agent);
    let (action, object) = match &entry.command {
        Command::ChangeAccess { order: AccessOrder::Provider(order), .. }
            if let ProviderOrder::Renew { token, .. } = **order =>
        {
            let account = changes.iter().find_map(|change| match change {
                Change::Access(AccessChange::GrantsDerived { account, .. }) => Some(account),
                _ => None,
            })?;
            (
                Permission::ChangeAccess,
                format!("the provider reports other claims for {account}, token {token}"),
            )
        }
        Command::ChangeAccess { order, .. } => {
            let (action, object) = access(order, cell);
            (Permission::from(action), object)
        }
        _ if !by_somebody => return None,
        Command::AdminKill { framework, task, .. } => {
            (Permission::KillTask, format!("{}/{task}", framework.text(cell)))
        }
        Command::AdminTeardown { framework, .. } => (Permission::EndFramework, framework.text(cell)),
        Command::OpenSession { framework, info, .. } => {
            let id = framework.map(|id| id.text(cell) + " ").unwrap_or_default();
            (Permission::RunFramework, format!("{id}{}", info.name))
        }
        Command::ClaimName { info, .. } => (Permission::RunFramework, format!("{} by name", info.name)),
        Command::OrderService { agent, order, .. } => {
            (Permission::ChangeAgents, format!("{} {order:?}", agent.text(cell)))
        }
        Command::Claim { order, .. } => match order {
            ClaimOrder::Reserve { agent, .. } | ClaimOrder::Unreserve { agent, .. } => {
                (Permission::ChangeVolumes, format!("{order} on {}", agent.text(cell)))
            }
            _ => (Permission::ChangeVolumes, order.to_string()),
        },
        Command::SetRoles { order, .. } => {
            let changes: Vec<String> = order.changes.iter().map(ToString::to_string).collect();
            (Permission::ChangeRoles, changes.join(", ") + if order.force { " (forced)" } else { "" })
        }
        Command::ChangeNetwork { order, .. } => (Permission::ChangeNetworks, network(order)),
        Command::SetSetting { order, .. } => {
            (Permission::ChangeMasters, format!("set {} {}", order.name, order.value.as_ref()?))
        }
        Command::Upgrade { level, .. } => (Permission::ChangeMasters, format!("level {level}")),
        Command::AddMaster { master, address, .. } => {
            (Permission::ChangeMasters, format!("add {} at {address}", master.0))
        }
        Command::RemoveMaster { master, .. } => (Permission::ChangeMasters, format!("remove {}", master.0)),
        _ => return None,
    };
    let refused = changes.iter().find_map(|change| match change {
        Change::Rejected { rejection } => Some(rejection.to_string()),
        Change::Answered { answer, .. } => answer.rejected.map(|rejection| rejection.to_string()),
        _ => None,
    });
    Some(AuditLine {
        index,
        time: time(entry.wall_ms),
        caller: entry.caller.to_string(),
        action: action.name().into(),
        object,
        verdict: refused.unwrap_or_else(|| "done".into()),
        prev: String::new(),
    })
}

/// The privileged launches of an entry, which has just been applied to `registry`. An entry has at most one line.
pub(crate) fn privileged(
    index: u64,
    entry: &Entry,
    changes: &[Change],
    registry: &Registry,
) -> Option<AuditLine> {
    let Command::Accept { parts, .. } = &entry.command else { return None };
    // A task with an executor has that executor's privileges.
    let access =
        |spec: &TaskSpec| spec.executor.as_ref().map_or(spec, |executor| &*executor.spec).host_access.clone();
    let mut specs = parts.iter().flat_map(|part| &part.operations).flat_map(Operation::specs);
    if !specs.any(|spec| access(spec).is_elevated()) {
        return None;
    }
    let cell = registry.cluster().unwrap_or_default().tag();
    let launched = changes.iter().filter_map(|change| match change {
        Change::TaskLaunched { launch, .. } => registry.task(*launch),
        _ => None,
    });
    let launches: Vec<String> = launched
        .filter_map(|task| {
            let flags = Some(access(&task.spec)).filter(|access| access.is_elevated())?.flags();
            let (framework, agent) = (task.framework.text(cell), task.agent.text(cell));
            Some(format!("{framework}/{} in role {} on {agent} with {flags}", task.task_id, task.role))
        })
        .collect();
    (!launches.is_empty()).then(|| AuditLine {
        index,
        time: time(entry.wall_ms),
        caller: entry.caller.to_string(),
        action: Permission::LaunchPrivileged.name().into(),
        object: launches.join("; "),
        verdict: "done".into(),
        prev: String::new(),
    })
}

/// A change of networks in words. Existing networks are named by their ids.
fn network(order: &NetworkOrder) -> String {
    let list = |words: Vec<String>| if words.is_empty() { "all traffic".into() } else { words.join(",") };
    match order {
        NetworkOrder::Create { definition, .. } => {
            format!(
                "create {} for {}",
                definition.name,
                list(definition.roles.iter().map(ToString::to_string).collect())
            )
        }
        NetworkOrder::RotateKeys => "rotate the keys".into(),
        NetworkOrder::Remove(network) => format!("remove network:{network}"),
        NetworkOrder::Allow { network, from, ports } | NetworkOrder::Deny { network, from, ports } => {
            let verb = if matches!(order, NetworkOrder::Allow { .. }) { "allow" } else { "deny" };
            format!(
                "{verb} {} from {from} to network:{network}",
                list(ports.iter().map(ToString::to_string).collect())
            )
        }
    }
}

/// An order in words. What is secret is not in it.
fn access(order: &AccessOrder, cell: CellTag) -> (Action, String) {
    let change = |text: String| (Action::ChangeAccess, text);
    match order {
        AccessOrder::AddAuthority(authority) => change(format!("add authority {}", authority.number)),
        AccessOrder::RetireAuthorities { below } => change(format!("retire authorities below {below}")),
        AccessOrder::ReplaceKey { authority, .. } => {
            change(format!("cluster key {} and authority {}", authority.sealed_with, authority.number))
        }
        AccessOrder::Reseal(secret) => change(format!("encrypt {}/{} anew", secret.role, secret.name)),
        AccessOrder::TrustMasters { from } => change(format!("masters need authority {from}")),
        AccessOrder::Protect(protection) => change(format!("encryption {}", protection.name())),
        AccessOrder::AddJoinToken(token) => {
            change(format!("join token {} for {} {}s", token.id, token.uses, token.node.name()))
        }
        AccessOrder::Admit { key, kind, name, .. } => {
            (Action::Join, format!("{} {name} with key {key}", kind.name()))
        }
        AccessOrder::RevokeNode { key } => change(format!("revoke key {key}")),
        AccessOrder::RevokeToken { token } => change(format!("revoke token {token}")),
        AccessOrder::Grant { account, grant } => change(format!("grant {account} {grant}")),
        AccessOrder::Withdraw { account, grant } => change(format!("withdraw {grant} from {account}")),
        AccessOrder::AddToken { account, token } => change(format!("token {} for {account}", token.id)),
        AccessOrder::RemoveAccount { account } => change(format!("remove account {account}")),
        AccessOrder::GiveFramework { framework, account } => {
            change(format!("give {} to {account}", framework.text(cell)))
        }
        AccessOrder::PutSecret(secret) => {
            (Action::ChangeSecret, format!("put {}/{}", secret.role, secret.name))
        }
        AccessOrder::DeleteSecret { role, name } => (Action::ChangeSecret, format!("delete {role}/{name}")),
        AccessOrder::PutMachine(record) => {
            let verb = if record.fenced_until.0 > 0 { "fence" } else { "record" };
            (Action::ChangeAgents, format!("{verb} machine {}", record.name))
        }
        AccessOrder::NoteUnknownAgent(agent) => change(format!(
            "wait for unknown agent {} at {} with key {}",
            agent.hostname, agent.address, agent.key
        )),
        AccessOrder::FinishRestore => change("finish restore".into()),
        AccessOrder::Provider(order) => change(match &**order {
            ProviderOrder::Put(it) => format!("provider {} is {} for {}", it.name, it.issuer, it.audience),
            ProviderOrder::Remove { provider } => format!("remove provider {provider}"),
            ProviderOrder::SetRule { provider, rule, present } => {
                let verb = if *present { "grant" } else { "withdraw" };
                format!("{verb} {} for {} of provider {provider}", rule.grant, claims_text(&rule.claims))
            }
            ProviderOrder::SignIn { account, issuer, token, proof, .. } => {
                format!("sign in {account} with token {}: {issuer} {proof}", token.id)
            }
            ProviderOrder::Renew { token, .. } => format!("renew token {token}"),
        }),
        AccessOrder::Audited { action, object } => (*action, object.clone()),
    }
}

enum Message {
    /// Lines of applied entries.
    Applied(Vec<AuditLine>),
    /// The state was replaced by another master's: the entries up to its index were not seen.
    Gap {
        index: u64,
    },
    Local(AuditLine),
    /// Tells when all before is on the disk.
    Flush(SyncSender<()>),
    /// Tells whether all before is on the disk and another line would fit, or why not.
    Check(oneshot::Sender<Result<(), String>>),
}

/// What may still be written in this second.
#[derive(Debug, Default)]
struct Budget {
    since: Option<Instant>,
    taken: u32,
}

impl Budget {
    fn take(&mut self) -> bool {
        if self.since.is_none_or(|since| since.elapsed() >= Duration::from_secs(1)) {
            *self = Self { since: Some(Instant::now()), taken: 0 };
        }
        self.taken += 1;
        self.taken <= LOCAL_PER_SECOND
    }
}

/// Writes the log on a thread of its own, so that nobody waits for the disk. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Audit {
    lines: SyncSender<Message>,
    refusals: Arc<Mutex<Budget>>,
    /// Apart, so that no reader can hide a refusal.
    readings: Arc<Mutex<Budget>>,
}

impl Audit {
    /// Goes on with the log in a directory.
    ///
    /// # Errors
    /// It cannot be read or written.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let writer = Writer::open(dir)?;
        let (lines, waiting) = sync_channel(WAITING_MAX);
        std::thread::Builder::new().name("audit".into()).spawn(move || writer.run(&waiting))?;
        Ok(Self { lines, refusals: Arc::default(), readings: Arc::default() })
    }

    /// Entries did this. Waits while the disk is far behind: no line is lost.
    pub(crate) fn applied(&self, lines: Vec<AuditLine>) {
        let _ = self.lines.send(Message::Applied(lines));
    }

    /// The state was replaced by that of another master.
    pub(crate) fn gap(&self, index: u64) {
        let _ = self.lines.send(Message::Gap { index });
    }

    /// Waits until all lines are on the disk. Entries that a snapshot covers are never applied again.
    pub(crate) fn flush(&self) {
        let (done, flushed) = sync_channel(1);
        if self.lines.send(Message::Flush(done)).is_ok() {
            let _ = flushed.recv();
        }
    }

    /// Checks that the log is up to date and can take another line.
    ///
    /// # Errors
    /// Which file cannot be written, and why.
    pub(crate) async fn check(&self) -> Result<(), String> {
        let (done, checked) = oneshot::channel();
        self.lines.try_send(Message::Check(done)).map_err(|_| "its disk does not keep up".to_owned())?;
        checked.await.unwrap_or_else(|_| Err("its writer has stopped".into()))
    }

    /// Somebody was refused.
    pub(crate) fn refused(&self, caller: &Caller, action: impl Into<Permission>, object: &str, why: &str) {
        self.local(&self.refusals, caller, action, object, why);
    }

    /// Notes what an agent claims in a call that is another's.
    pub(crate) fn called(&self, registry: &Registry, caller: &Caller, call: &Call) {
        let claimed = |agent, what: fmt::Arguments<'_>| self.claimed(registry, caller, agent, what);
        match call {
            Call::AgentHello { hello, .. } => {
                hello.agent.iter().for_each(|agent| claimed(*agent, format_args!("identity")));
            }
            Call::AgentStatuses { statuses, .. } => {
                for task in statuses.iter().filter_map(|(launch, _)| registry.task(*launch)) {
                    claimed(task.agent, format_args!("status of task {}", task.task_id));
                }
            }
            _ => {}
        }
    }

    /// Notes that an agent claims something of `agent`, unless it is the same. It gets nothing by that, but somebody should
    /// know.
    pub(crate) fn claimed(
        &self,
        registry: &Registry,
        caller: &Caller,
        agent: AgentId,
        what: fmt::Arguments<'_>,
    ) {
        if !registry.access().may_be(caller, agent) && caller.kind == CallerKind::Agent {
            let object =
                format!("{what}, agent {}", agent.text(registry.cluster().unwrap_or_default().tag()));
            self.refused(caller, Action::ActAsAgent, &object, "it is another agent's");
        }
    }

    /// Somebody reads what a task wrote.
    pub(crate) fn read(&self, caller: &Caller, action: Action, object: &str) {
        self.local(&self.readings, caller, action, object, "allowed");
    }

    /// Something that only this master knows, if there is room for it in this second.
    fn local(
        &self,
        budget: &Mutex<Budget>,
        caller: &Caller,
        action: impl Into<Permission>,
        object: &str,
        verdict: &str,
    ) {
        if !budget.lock().unwrap_or_else(PoisonError::into_inner).take() {
            return;
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let line = AuditLine {
            index: 0,
            time: time(now.as_millis() as u64),
            caller: caller.to_string(),
            action: action.into().name().into(),
            object: object.chars().take(300).collect(),
            verdict: verdict.chars().take(300).collect(),
            prev: String::new(),
        };
        if let Err(TrySendError::Full(_)) = self.lines.try_send(Message::Local(line)) {
            warn!("the audit log's disk is too slow: a denial or a read was not recorded");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, OpenOptions};
    use std::io::Write;

    use proffer_records::verify_audit;

    use super::*;

    fn line(index: u64) -> AuditLine {
        AuditLine { index, action: "task.kill".into(), ..AuditLine::default() }
    }

    fn text(dir: &Path) -> String {
        fs::read_to_string(dir.join(FILE)).expect("a log")
    }

    #[test]
    fn a_log_goes_on_after_a_crash() {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |indexes: &[u64]| {
            let audit = Audit::open(dir.path()).expect("open");
            audit.applied(indexes.iter().copied().map(line).collect());
            audit.flush();
        };
        write(&[3, 5]);
        let mut file = OpenOptions::new().append(true).open(dir.path().join(FILE)).expect("open");
        file.write_all(b"{\"index\":7").expect("written");
        // Applied again, and then on.
        write(&[5, 7]);
        assert_eq!(verify_audit([("log", &*text(dir.path()))]), Ok(3));
    }

    #[test]
    fn refusals_do_not_fill_the_disk() {
        let dir = tempfile::tempdir().expect("a directory");
        let audit = Audit::open(dir.path()).expect("open");
        for _ in 0..1_000 {
            audit.refused(&Caller::anonymous(), Action::KillTask, "x", "denied");
        }
        audit.flush();
        // A second may end in between, more than once on a busy machine.
        assert!((10..500).contains(&text(dir.path()).lines().count()));
    }
}
