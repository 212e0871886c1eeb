//! Who may call what now, and how much at once.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use proffer_types::access::Permission;
use proffer_types::record::Rights;
use proffer_types::{CallerKind, ErrorReason};
use proffer_wire::status;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Code, Status};

use super::{Class, Connection, Rpc};

/// Concurrent reads. Reading a long list takes some milliseconds of processor time.
const READS_MAX: usize = 256;
/// Concurrent launches and operators' changes: as many as fit into a few batches of the log.
const WRITES_MAX: usize = 2_048;
/// One account gets so many of these places: others need some too.
const PART_OF_ACCOUNT: usize = 4;
/// Retry delay for calls over these limits (milliseconds).
const RETRY_MS: u64 = 200;

/// Places for calls that are under way.
#[derive(Clone)]
struct Room {
    reads: Arc<Semaphore>,
    writes: Arc<Semaphore>,
}

impl Room {
    fn new(reads: usize, writes: usize) -> Self {
        Self { reads: Arc::new(Semaphore::new(reads)), writes: Arc::new(Semaphore::new(writes)) }
    }

    fn places(&self, class: Class) -> Option<&Arc<Semaphore>> {
        match class {
            Class::Vital | Class::Carried => None,
            Class::Write => Some(&self.writes),
            Class::Read => Some(&self.reads),
        }
    }

    /// Whether no call has a place.
    fn is_empty(&self) -> bool {
        Arc::strong_count(&self.reads) == 1 && Arc::strong_count(&self.writes) == 1
    }
}

/// The place of a call, to be held until it ends.
#[derive(Debug)]
pub(crate) struct Place {
    _all: OwnedSemaphorePermit,
    _account: Option<OwnedSemaphorePermit>,
}

/// Decides who may call what now. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Gate {
    all: Room,
    /// Those of accounts that have calls under way.
    accounts: Arc<Mutex<BTreeMap<Arc<str>, Room>>>,
}

/// Whether a call that the gate has denied should reach its handler, only to learn the role for which to advise a grant. These
/// handlers check the same action on that role before they do anything, and what is denied everywhere is denied there.
pub(super) fn handler_advises(rpc: Rpc, connection: &Connection, denial: &Status) -> bool {
    let names_role = matches!(rpc, Rpc::Subscribe | Rpc::SubscribeByName)
        || matches!(
            rpc.permission(),
            Permission::ReadOutput | Permission::EnterTask | Permission::KillTask | Permission::EndFramework
        );
    names_role && denial.code() == Code::PermissionDenied && connection.caller().kind == CallerKind::Account
}

/// No account has this name.
const STRANGERS: &str = "";

impl Gate {
    pub(super) fn new() -> Self {
        Self { all: Room::new(READS_MAX, WRITES_MAX), accounts: Arc::default() }
    }

    /// Checks that the caller may make this call to something. Returns its place among those under way.
    pub(crate) fn admit(&self, rpc: Rpc, connection: &Connection) -> Result<Option<Place>, Status> {
        connection.may(rpc.first_permission(), rpc.object())?;
        self.place(rpc, connection)
    }

    /// Takes a place among the calls under way, if this kind of call needs one.
    pub(super) fn place(&self, rpc: Rpc, connection: &Connection) -> Result<Option<Place>, Status> {
        let Some(all) = self.all.places(rpc.class()) else { return Ok(None) };
        let caller = connection.caller();
        let account = match caller.kind {
            CallerKind::Account => Some(self.place_of(&caller.principal, rpc)?),
            // Whoever has proved nothing yet, such as a node that joins, shares a place of this size with all others.
            CallerKind::Anonymous if *connection.rights() == Rights::Nobody => {
                Some(self.place_of(&STRANGERS.into(), rpc)?)
            }
            _ => None,
        };
        let all = all.clone().try_acquire_owned().map_err(|_| {
            let text = format!("too many concurrent requests like {}", rpc.path());
            status::busy(ErrorReason::Busy, text, RETRY_MS)
        })?;
        Ok(Some(Place { _all: all, _account: account }))
    }

    fn place_of(&self, account: &Arc<str>, rpc: Rpc) -> Result<OwnedSemaphorePermit, Status> {
        let mut accounts = self.accounts.lock().unwrap_or_else(PoisonError::into_inner);
        if !accounts.contains_key(account) {
            accounts.retain(|_, room| !room.is_empty());
        }
        let new = || Room::new(READS_MAX / PART_OF_ACCOUNT, WRITES_MAX / PART_OF_ACCOUNT);
        let room = accounts.entry(account.clone()).or_insert_with(new);
        let places = room.places(rpc.class()).expect("asked only for calls that need a place").clone();
        places.try_acquire_owned().map_err(|_| {
            let text = format!("too many concurrent requests of {account} like {}", rpc.path());
            status::busy(ErrorReason::Busy, text, RETRY_MS)
        })
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::record::{Grant, Rights};
    use proffer_types::{Caller, Sight};
    use proffer_wire::status::Problem;

    use super::*;

    fn connection(account: &str) -> Connection {
        let caller = Caller { principal: account.into(), kind: CallerKind::Account, revision: 1 };
        let rights = Rights::Granted([Grant::parse("operator:/").expect("a grant")].into());
        Connection::of(Sight::new(caller, rights))
    }

    #[test]
    fn one_account_leaves_room_for_others() {
        let gate = Gate::new();
        for (rpc, most) in [(Rpc::ListTasks, 64), (Rpc::Accept, 512)] {
            let one = connection("ci");
            let mut places: Vec<_> = (0..most).map(|_| gate.admit(rpc, &one).expect("room")).collect();
            let refused = gate.admit(rpc, &one).expect_err("no more");
            assert_eq!(refused.code(), Code::ResourceExhausted);
            assert!(matches!(Problem::from_status(&refused), Problem::Busy { retry_ms: RETRY_MS, .. }));
            for other in [connection("ci-2"), Connection::of(Sight::new(Caller::anonymous(), Rights::Open))] {
                assert!(gate.admit(rpc, &other).is_ok());
            }
            // What must always work does.
            assert!(gate.admit(Rpc::KillTask, &one).expect("vital").is_none());
            places.pop();
            assert!(gate.admit(rpc, &one).is_ok());
        }
        assert!(gate.admit(Rpc::ListTasks, &connection("x")).is_ok());
        let kept = gate.accounts.lock().expect("whole").len();
        assert_eq!(kept, 1, "accounts without calls are forgotten");
    }
}
