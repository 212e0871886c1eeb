//! Converts the state to snapshot segments and back, and computes its hash.

use std::sync::Arc;

use proffer_types::access::{Account, Secret};
use proffer_types::canonical::{Canonical, Sink};
use proffer_types::event::LaunchKind;
use proffer_types::record::{Task, TaskSpec};
use proffer_types::roles::RoleSettings;
use proffer_types::snapshot::{
    AccessMeta, AdminAnswerImage, AnswerImage, FinishedImage, Segment, SessionImage, SpecImage, TaskImage,
};
use proffer_types::store::StateEntry;
use proffer_types::{Agent, FrameworkId, LaunchId, RequestId, SessionId, SpecDigest, level};
use sha2::{Digest, Sha256};

use crate::access::Access;
use crate::check::Violation;
use crate::state::{AdminAnswer, Counts, Registry, Session, SpecUse};
use crate::table::Table;

/// Most records in a segment. A task takes about 200 bytes, so a segment stays well below the message limit.
const SEGMENT_RECORDS: usize = 1_000;
/// As how many records a reservation or a volume counts, because of its labels.
const CLAIM_RECORDS: usize = 4;
/// Most task outcomes in a segment of answers. The answer to one Accept has up to 10,000.
const SEGMENT_OUTCOMES: usize = 100_000;
/// Most encoded bytes of the specs, secrets or stored state in one segment.
const SEGMENT_BYTES: usize = 512 << 10;

/// Why a snapshot cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The snapshot does not begin with [`Segment::Meta`], or has it twice.
    #[error("the snapshot does not have exactly one header")]
    Meta,
    /// It was written by a newer version.
    #[error("the snapshot has cluster version {found}, but this release supports up to {}", level::KNOWN)]
    Level { found: u32 },
    /// A record appears twice.
    #[error("the snapshot has {what} {id:x} twice")]
    Twice { what: &'static str, id: u128 },
    /// A stored answer belongs to no known session.
    #[error("the snapshot has an answer of {session:?}, which is not in it")]
    UnknownSession { session: SessionId },
    /// A task's spec is missing.
    #[error("the snapshot has no {digest:?} of {framework:?}, which {launch:?} refers to")]
    UnknownSpec { launch: LaunchId, framework: FrameworkId, digest: SpecDigest },
    /// The records contradict one another.
    #[error("the snapshot is inconsistent")]
    Broken(#[from] Violation),
}

impl Registry {
    /// The state as segments, created lazily. Call this on a clone to keep changing the original.
    pub fn image(&self) -> impl Iterator<Item = Segment> + '_ {
        let weight = |agent: &Agent| {
            1 + CLAIM_RECORDS * (agent.claims.reservations.len() + agent.claims.volumes.len())
        };
        let lost =
            chunks(self.lost.values().cloned(), SEGMENT_RECORDS, |_| CLAIM_RECORDS).map(Segment::LostVolumes);
        let agents = chunks(self.agents.values().cloned(), SEGMENT_RECORDS, weight).map(Segment::Agents);
        let frameworks =
            chunks(self.frameworks.values().cloned(), SEGMENT_RECORDS, one).map(Segment::Frameworks);
        let sessions = self.sessions.iter().map(|(session, s)| session_image(*session, s));
        let sessions = chunks(sessions, SEGMENT_RECORDS, one).map(Segment::Sessions);
        let answers = self.sessions.iter().flat_map(|(session, s)| {
            let image = |(seq, answer): (&u64, &_)| AnswerImage {
                session: *session,
                seq: *seq,
                answer: Clone::clone(answer),
            };
            s.answers.iter().map(image)
        });
        let weight = |a: &AnswerImage| SEGMENT_OUTCOMES / SEGMENT_RECORDS + a.answer.outcomes.len();
        let answers = chunks(answers, SEGMENT_OUTCOMES, weight).map(Segment::Answers);
        let admin = self.admin_answers.iter().map(|(request, a)| AdminAnswerImage {
            request: *request,
            until: a.until,
            answer: a.answer.clone(),
        });
        let admin = chunks(admin, SEGMENT_RECORDS, one).map(Segment::AdminAnswers);
        let specs = self.specs.iter().map(|((framework, _), used)| (used.bytes, *framework, &used.spec));
        let specs = chunks(specs, SEGMENT_BYTES, |s| s.0 as usize + 600).map(|specs| {
            let image = |(_, framework, spec): (u64, FrameworkId, &Arc<TaskSpec>)| SpecImage {
                framework,
                spec: spec.clone(),
            };
            Segment::Specs(specs.into_iter().map(image).collect())
        });
        let tasks =
            chunks(self.tasks.values().map(TaskImage::from), SEGMENT_RECORDS, one).map(Segment::Tasks);
        let finished =
            self.finished.iter().map(|(number, task)| FinishedImage { number: *number, task: task.into() });
        let finished = chunks(finished, SEGMENT_RECORDS, one).map(Segment::Finished);
        let gone = chunks(self.gone.values().cloned(), SEGMENT_RECORDS, one).map(Segment::GoneAgents);
        let stored =
            self.stores.iter().flat_map(|(id, store)| store.entries().map(|entry| (*id, entry.clone())));
        let bytes = |(_, entry): &(FrameworkId, StateEntry)| entry.key.len() + entry.value.len() + 32;
        let stored = chunks(stored, SEGMENT_BYTES, bytes).map(Segment::StateEntries);
        let roles = self.roles.iter().map(|(role, settings)| (role.clone(), settings.clone()));
        let roles = chunks(roles, SEGMENT_RECORDS, |(_, RoleSettings { quota, .. })| {
            1 + quota.guarantee.amounts().count() + quota.limit.iter().count()
        });
        let networks = chunks(self.networks.values().cloned(), SEGMENT_RECORDS, |network| {
            1 + network.overlay().map_or(0, |overlay| (overlay.allow.len() + overlay.leases.len()) / 8)
        });
        std::iter::once(Segment::Meta(self.meta.clone()))
            .chain(agents)
            .chain(frameworks)
            .chain(sessions)
            .chain(answers)
            .chain(admin)
            .chain(specs)
            .chain(tasks)
            .chain(finished)
            .chain(gone)
            .chain(self.access.image())
            .chain(stored)
            .chain(lost)
            .chain(roles.map(Segment::Roles))
            .chain(networks.map(Segment::Networks))
    }

    /// Restores the state from its segments, with the same hash.
    ///
    /// Fails if segments are missing, duplicated or contradictory. The result has passed [`Registry::check`].
    pub fn from_image(segments: impl IntoIterator<Item = Segment>) -> Result<Self, Error> {
        let mut segments = segments.into_iter();
        let Some(Segment::Meta(meta)) = segments.next() else { return Err(Error::Meta) };
        if !(level::FIRST..=level::KNOWN).contains(&meta.level) {
            return Err(Error::Level { found: meta.level });
        }
        let mut registry = Self { meta, ..Self::default() };
        for segment in segments {
            registry.take(segment)?;
        }
        registry.index_settled();
        registry.access.is_recovered = registry.generation() > 0;
        registry.check()?;
        Ok(registry)
    }

    fn take(&mut self, segment: Segment) -> Result<(), Error> {
        match segment {
            Segment::Meta(_) => return Err(Error::Meta),
            Segment::Agents(agents) => {
                for agent in agents {
                    once("agent", agent.id.0, self.index.instances.insert(agent.instance, agent.id))?;
                    self.index_volumes(agent.id, &agent.claims);
                    once("agent", agent.id.0, self.agents.insert(agent.id, agent))?;
                }
            }
            Segment::Frameworks(frameworks) => {
                for framework in frameworks {
                    let id = framework.id;
                    self.index_framework(&framework);
                    once("framework", id.0, self.frameworks.insert(id, framework))?;
                }
            }
            Segment::Sessions(sessions) => {
                for image in sessions {
                    let SessionImage { session, framework, origin, done_below } = image;
                    let record = Session { framework, origin, done_below, answers: Table::default() };
                    once("session", session.0, self.sessions.insert(session, record))?;
                }
            }
            Segment::Answers(answers) => {
                for AnswerImage { session, seq, answer } in answers {
                    let record = self.sessions.get_mut(&session).ok_or(Error::UnknownSession { session })?;
                    once("answer", seq, record.answers.insert(seq, answer))?;
                }
            }
            Segment::AdminAnswers(answers) => {
                for AdminAnswerImage { request, until, answer } in answers {
                    self.index.admin_until.insert((until, request));
                    once(
                        "admin answer",
                        request,
                        self.admin_answers.insert(request, AdminAnswer { until, answer }),
                    )?;
                }
            }
            Segment::Specs(specs) => {
                for SpecImage { framework, spec } in specs {
                    let key = (framework, spec.digest());
                    let record = SpecUse { bytes: spec.encoded_bytes(), spec, tasks: 0, finished: 0 };
                    once("spec", framework.0, self.specs.insert(key, record))?;
                }
            }
            Segment::Tasks(tasks) => {
                for image in tasks {
                    let task = image.clone().into_task(self.spec_of(&image, |used| used.tasks += 1)?);
                    let id = task.launch_id;
                    self.index_task(&task);
                    once("task", id.0, self.tasks.insert(id, task))?;
                }
            }
            Segment::StateEntries(entries) => {
                for (framework, entry) in entries {
                    let mut store = self.stores.remove(&framework).unwrap_or_default();
                    once("state key of framework", framework.0, store.insert(entry))?;
                    self.stores.insert(framework, store);
                }
            }
            Segment::Roles(roles) => {
                for (role, settings) in roles {
                    once("role", self.roles.len() as u64, self.roles.insert(role, settings))?;
                }
            }
            Segment::Networks(networks) => {
                for network in networks {
                    once("network", network.id, self.networks.insert(network.id, network))?;
                }
            }
            Segment::LostVolumes(volumes) => {
                for volume in volumes {
                    once("lost volume", volume.info.uid, self.lost.insert(volume.info.name.clone(), volume))?;
                }
            }
            Segment::GoneAgents(agents) => {
                for agent in agents {
                    once("gone agent", agent.id.0, self.gone.insert(agent.id, agent))?;
                }
            }
            Segment::Access(_)
            | Segment::Nodes(_)
            | Segment::AgentKeys(_)
            | Segment::JoinTokens(_)
            | Segment::Accounts(_)
            | Segment::Secrets(_) => self.access.take(segment)?,
            Segment::Finished(tasks) => {
                for FinishedImage { number, task: image } in tasks {
                    let task = image.clone().into_task(self.spec_of(&image, |used| used.finished += 1)?);
                    self.index_finished(number, &task);
                    once("finished task", number, self.finished.insert(number, task))?;
                }
            }
        }
        Ok(())
    }

    fn spec_of(
        &mut self,
        task: &TaskImage,
        count: impl FnOnce(&mut SpecUse),
    ) -> Result<Arc<TaskSpec>, Error> {
        let key = (task.framework, task.digest);
        let unknown = Error::UnknownSpec { launch: task.launch_id, framework: key.0, digest: key.1 };
        let used = self.specs.get_mut(&key).ok_or(unknown)?;
        count(used);
        Ok(used.spec.clone())
    }

    /// SHA-256 of the whole state, in the order of its ids. It is equal on all masters at the same index, whether they
    /// replayed the log or restored a snapshot.
    pub fn state_hash(&self) -> [u8; 32] {
        let out = &mut Sha256::new();
        self.meta.encode(out);
        list(out, "agents", self.agents.len(), self.agents.values());
        list(out, "frameworks", self.frameworks.len(), self.frameworks.values());
        list(out, "sessions", self.sessions.len(), self.sessions.iter().map(|(id, s)| session_image(*id, s)));
        for session in self.sessions.values() {
            list(out, "answers", session.answers.len(), session.answers.iter());
        }
        let admin = self.admin_answers.iter().map(|(request, a)| (request, (a.until, &a.answer)));
        list(out, "admin answers", self.admin_answers.len(), admin);
        list(out, "specs", self.specs.len(), self.specs.iter().map(|(key, _)| key));
        list(out, "tasks", self.tasks.len(), self.tasks.values());
        list(out, "finished", self.finished.len(), self.finished.iter());
        if self.gone.len() > 0 {
            list(out, "gone agents", self.gone.len(), self.gone.values());
        }
        self.access.encode(out);
        for (framework, store) in self.stores.iter() {
            ("state", (framework, store.len() as u64)).encode(out);
            for StateEntry { key, value, revision } in store.entries() {
                (key, (revision, value.len() as u64)).encode(out);
                out.put(value);
            }
        }
        if self.lost.len() > 0 {
            list(out, "lost volumes", self.lost.len(), self.lost.values());
        }
        if self.roles.len() > 0 {
            list(out, "roles", self.roles.len(), self.roles.iter());
        }
        if self.networks.len() > 0 {
            list(out, "networks", self.networks.len(), self.networks.values());
        }
        out.clone().finalize().into()
    }

    pub(crate) fn index_framework(&mut self, framework: &proffer_types::Framework) {
        if framework.origin != RequestId::default() {
            self.index.origins.insert((framework.owner.clone(), framework.origin), framework.id);
        }
        if framework.by_name && !framework.is_completed() {
            self.index.named.insert((framework.info.name.clone(), framework.id));
        }
        if let proffer_types::FrameworkState::Completed { at } = framework.state {
            self.index.completed.insert((at, framework.id));
        }
    }

    /// Call this after the tasks have been indexed.
    pub(crate) fn index_settled(&mut self) {
        let completed: Vec<_> = self.index.completed.iter().copied().collect();
        let settled = completed.into_iter().filter(|(_, framework)| self.counts(*framework).tasks == 0);
        settled.collect::<Vec<_>>().into_iter().for_each(|key| self.index.settled.insert(key));
    }

    pub(crate) fn index_task(&mut self, task: &Task) {
        self.index.of_framework.insert((task.framework, task.launch_id));
        if !task.is_terminal() {
            self.index.live_on_agent.insert((task.agent, task.launch_id));
        }
        match &task.kind {
            LaunchKind::Executor(id) => {
                self.index.executors.insert((task.framework, task.agent, id.clone(), task.launch_id));
            }
            LaunchKind::Task | LaunchKind::TaskOf(_) => {
                self.index.names.insert((task.framework, task.task_id.clone()), task.launch_id);
            }
        }
        let Counts { tasks, finished } = self.counts(task.framework);
        self.index.counts.insert(task.framework, Counts { tasks: tasks + 1, finished });
    }

    pub(crate) fn index_finished(&mut self, number: u64, task: &Task) {
        self.index.finished.insert(number, task);
        let Counts { tasks, finished } = self.counts(task.framework);
        self.index.counts.insert(task.framework, Counts { tasks, finished: finished + 1 });
    }
}

impl Access {
    /// Nothing, if it was never used.
    fn image(&self) -> impl Iterator<Item = Segment> + '_ {
        let meta = (*self.meta != AccessMeta::default()).then(|| Segment::Access((*self.meta).clone()));
        let nodes = chunks(self.nodes.values().cloned(), SEGMENT_RECORDS, one).map(Segment::Nodes);
        let keys = self.agents.iter().map(|(agent, key)| (*agent, key));
        let keys = chunks(keys, SEGMENT_RECORDS, one).map(Segment::AgentKeys);
        let tokens =
            chunks(self.join_tokens.values().cloned(), SEGMENT_RECORDS, one).map(Segment::JoinTokens);
        let parts = |account: &Account| 1 + account.grants.len() + account.tokens.len();
        let accounts = chunks(self.accounts.values().cloned(), SEGMENT_RECORDS, parts).map(Segment::Accounts);
        let bytes = |secret: &Secret| secret.sealed.len() + 600;
        let secrets = chunks(self.secrets.values().cloned(), SEGMENT_BYTES, bytes).map(Segment::Secrets);
        meta.into_iter().chain(nodes).chain(keys).chain(tokens).chain(accounts).chain(secrets)
    }

    fn take(&mut self, segment: Segment) -> Result<(), Error> {
        match segment {
            Segment::Access(meta) => {
                once("set of rules for access", 0, *self.meta == AccessMeta::default())?;
                self.meta = Arc::new(meta);
            }
            Segment::Nodes(nodes) => {
                for node in nodes {
                    once("node", short(&node.key.0), self.nodes.insert(node.key, node))?;
                }
            }
            Segment::AgentKeys(keys) => {
                for (agent, key) in keys {
                    once("key of agent", agent.0, self.agents.insert(agent, key))?;
                }
            }
            Segment::JoinTokens(tokens) => {
                for token in tokens {
                    once("join token", token.id.0, self.join_tokens.insert(token.id, token))?;
                }
            }
            Segment::Accounts(accounts) => {
                for account in accounts {
                    let is_new = !self.accounts.contains(&account.name);
                    once("account of revision", account.revision, is_new)?;
                    for token in &account.tokens {
                        once("token", token.id.0, !self.token_accounts.contains(&token.id))?;
                    }
                    self.put_account(account);
                }
            }
            Segment::Secrets(secrets) => {
                for secret in secrets {
                    let (key, version) = ((secret.role.clone(), secret.name.clone()), secret.version);
                    once("secret of version", version, self.secrets.insert(key, secret))?;
                }
            }
            _ => return Err(Error::Meta),
        }
        Ok(())
    }
}

/// What was never used adds nothing: states of earlier versions keep their hash.
impl Canonical for Access {
    fn encode(&self, out: &mut dyn Sink) {
        fn some<T: Canonical>(out: &mut dyn Sink, name: &str, len: usize, records: impl Iterator<Item = T>) {
            if len > 0 {
                list(out, name, len, records);
            }
        }
        if *self.meta != AccessMeta::default() {
            ("access", &*self.meta).encode(out);
        }
        some(out, "nodes", self.nodes.len(), self.nodes.values());
        some(out, "agent keys", self.agents.len(), self.agents.iter());
        some(out, "join tokens", self.join_tokens.len(), self.join_tokens.values());
        some(out, "accounts", self.accounts.len(), self.accounts.values());
        some(out, "secrets", self.secrets.len(), self.secrets.values());
    }
}

fn short(digest: &[u8; 32]) -> u64 {
    digest.iter().take(8).fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// A weight for records that all count the same.
fn one<T>(_: &T) -> usize {
    1
}

fn session_image(session: SessionId, s: &Session) -> SessionImage {
    SessionImage { session, framework: s.framework, origin: s.origin, done_below: s.done_below }
}

fn once(what: &'static str, id: impl Into<Id>, new: bool) -> Result<(), Error> {
    if new { Ok(()) } else { Err(Error::Twice { what, id: id.into().0 }) }
}

struct Id(u128);

impl From<u64> for Id {
    fn from(id: u64) -> Self {
        Self(id.into())
    }
}

impl From<RequestId> for Id {
    fn from(id: RequestId) -> Self {
        Self(id.0)
    }
}

fn list<T: Canonical>(out: &mut dyn Sink, name: &str, len: usize, records: impl Iterator<Item = T>) {
    (name, len as u64).encode(out);
    records.for_each(|record| record.encode(out));
}

/// Splits `items` into lists of at least one item, each with a total weight of at most `limit` where possible.
fn chunks<T>(
    items: impl Iterator<Item = T>,
    limit: usize,
    weight: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.peekable();
    std::iter::from_fn(move || {
        let mut chunk = Vec::new();
        let mut sum = 0;
        while let Some(item) = items.next_if(|item| chunk.is_empty() || sum + weight(item) <= limit) {
            sum += weight(&item);
            chunk.push(item);
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}
