//! Random values of everything that the log and the snapshots hold.

mod access;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_types::access::{Account, KeyId, Protection};
use proffer_types::command::{
    AcceptPart, Ack, AdminId, Answer, Attach, CallId, Command, CompletionReason, Entry, Held, Launch, Member,
    Operation, Refusal, Rejection, Resume,
};
use proffer_types::container::{
    self, Burst, Check, Container, ContainerPort, Download, File, HealthCheck, Io, IoLimit, Probe, ProbePort,
    Rlimit, RlimitValue, Seccomp, SecretFile, UserNamespace, VolumeSource,
};
use proffer_types::event::{Group, LaunchKind};
use proffer_types::maintenance::{AfterDrain, Drain, GoneAgent, Moment, ServiceOrder, Window};
use proffer_types::record::{ExecutorSpec, Status, TaskSpec};
use proffer_types::resources::{AttributionParts, Disk, DiskKind, Quantities, Volume};
use proffer_types::snapshot::{
    AccessMeta, AdminAnswerImage, AnswerImage, FinishedImage, Meta, Segment, SessionImage, SpecImage,
    TaskImage,
};
use proffer_types::store::{Expect, StateEntry, StateWrite};
use proffer_types::task::KillOrder;
use proffer_types::{
    Agent, AgentId, AgentInfo, AgentService, AgentState, AttributeValue, BootId, Caller, CallerKind,
    ClusterId, ClusterTime, ExecutorId, Framework, FrameworkId, FrameworkInfo, FrameworkState, LaunchId,
    Master, MasterId, Ranges, Reason, RequestId, Resources, Role, SessionId, Source, SpecDigest, TaskId,
    TaskLaunch, TaskState, level,
};

/// Random values from a seed (splitmix64): the same on every machine.
pub(crate) struct Dice {
    pub(crate) state: u64,
    /// Only what the log had at the time of a golden file, from 1, is thrown; with [`NEWEST`] all there is.
    pub(crate) version: u32,
}

/// Whatever this program knows.
const NEWEST: u32 = 9;

impl Dice {
    /// How many there are of something in its version.
    fn known(&self, counts: [usize; 6]) -> usize {
        counts[self.version.min(6) as usize - 1]
    }

    pub(crate) fn new(state: u64) -> Self {
        Self { state, version: NEWEST }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.next() % n
    }

    /// Small, large and border values alike.
    fn number(&mut self) -> u64 {
        match self.below(5) {
            0 => 0,
            1 => u64::MAX,
            2 => self.below(200),
            _ => self.next() >> self.below(60),
        }
    }

    fn flag(&mut self) -> bool {
        self.below(2) == 1
    }

    pub(crate) fn maybe<T>(&mut self, make: impl FnOnce(&mut Self) -> T) -> Option<T> {
        if self.flag() { Some(make(self)) } else { None }
    }

    pub(crate) fn some<T>(&mut self, most: u64, make: impl Fn(&mut Self) -> T) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| make(self)).collect()
    }

    fn text(&mut self) -> String {
        let words = ["", "x", "a long text with spaces", "ümläut", "line\nbreak", "\0", "日本"];
        words[self.below(words.len() as u64) as usize].to_owned()
    }

    fn word(&mut self) -> String {
        format!("w{}", self.below(1_000))
    }

    fn map(&mut self) -> BTreeMap<String, String> {
        self.some(3, |dice| (dice.word(), dice.text())).into_iter().collect()
    }

    pub(crate) fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize]
    }

    fn role(&mut self) -> Role {
        Role::new(self.of(&["*", "eng", "eng/build", "ops/日本"])).unwrap()
    }

    fn task_id(&mut self) -> TaskId {
        TaskId::new(&self.word()).unwrap()
    }

    fn quantities(&mut self) -> Quantities {
        let texts = [
            "cpus:0.5;mem:64MiB",
            "cpus:9;mem:18GiB;disk:1TiB;gpus:2;ports:[31000-31009,31020-31020]",
            "mem:1B",
            "licence:2;slots:[0-3,9-9];zones:{a,b,c}",
            "cpus:9223372036854775.807",
        ];
        Resources::parse(self.of(&texts)).unwrap().entries()[0].quantities.clone()
    }

    fn resources(&mut self) -> Resources {
        let mut sum = Resources::new();
        for n in 0..self.below(4) {
            let mut parts = AttributionParts { revocable: n == 1, ..Default::default() };
            if n > 1 {
                parts.reservation = vec![Role::new("eng").unwrap(), Role::new("eng/build").unwrap()];
                let id = self.word();
                parts.volume = self.maybe(|_| Volume { id, container_path: "data".into() });
                let kind = self.of(&[DiskKind::Path, DiskKind::Mount, DiskKind::Block, DiskKind::Raw]);
                parts.disk = self.maybe(|dice| Disk { kind, id: dice.text() });
                parts.shared = parts.volume.is_some() && self.flag();
            }
            let shared = parts.shared;
            let one = Resources::of(parts.into(), self.quantities());
            let _ = sum.add(&one);
            if shared {
                let _ = sum.add(&one);
            }
        }
        sum
    }

    fn reason(&mut self) -> Reason {
        self.of(&Reason::ALL[..self.known([21, 30, 32, 32, 33, Reason::ALL.len()])])
    }

    fn status(&mut self) -> Status {
        let mut status = Status::new(self.of(TaskState::ALL), self.reason(), self.of(Source::ALL));
        status.master_seq = self.number() as u32;
        status.task_seq = self.number() as u32;
        status.message = self.text();
        status.exit_code = self.maybe(|dice| dice.number() as i32);
        status.signal = self.maybe(|dice| dice.below(65) as i32);
        status.memory_peak_bytes = self.maybe(Self::number);
        status.isolation = self.maybe(Self::text);
        status.wall_ms = self.number();
        if self.version == 1 {
            return status;
        }
        status.healthy = self.maybe(Self::flag);
        status.ready = self.maybe(Self::flag);
        status.output_dropped_bytes = self.maybe(Self::number);
        status.payload =
            proffer_types::legacy::data::from_executor(self.maybe(Self::text).unwrap_or_default().as_bytes());
        if self.version > 5 {
            status.image = self.maybe(Self::digest);
        }
        status
    }

    fn container(&mut self) -> Container {
        let limit = |dice: &mut Self| IoLimit { write_bytes: dice.number(), ..IoLimit::default() };
        Container {
            working_directory: self.text(),
            hostname: self.text(),
            terminal: self.flag(),
            seccomp: Seccomp { profile: self.text(), also: self.text() },
            users: self.of(UserNamespace::ALL),
            rlimits: self
                .some(3, |dice| {
                    let value = RlimitValue { soft: dice.number(), hard: dice.maybe(Self::number) };
                    (dice.of(Rlimit::ALL), value)
                })
                .into_iter()
                .collect(),
            cpuset: Ranges::new("cpuset", [(0, 1), (3, 3 + self.below(5))]).unwrap(),
            io: Io {
                weight: self.below(100) as u32,
                limits: self.some(2, |dice| (dice.word(), limit(dice))).into_iter().collect(),
            },
            hugetlb: self.some(2, |dice| (dice.number(), dice.number())).into_iter().collect(),
            ..if self.version > 4 { self.image_settings() } else { Container::default() }
        }
    }

    fn image_settings(&mut self) -> Container {
        Container {
            image: self.text(),
            no_entrypoint: self.flag(),
            network: self.of(container::Network::ALL),
            ports: self
                .some(2, |dice| ContainerPort { port: 1 + dice.below(9_000) as u16, udp: dice.flag() }),
            stop_signal: self.below(65) as u8,
            files: self.some(2, |dice| File {
                path: dice.text(),
                content: dice.digest().to_vec(),
                mode: dice.below(512) as u32,
                owner: dice.maybe(|dice| (dice.number() as u32, dice.number() as u32)),
            }),
            secrets: self.some(2, |dice| SecretFile {
                role: dice.role(),
                name: dice.word(),
                file: dice.word(),
            }),
            ..if self.version > 5 { self.volume_settings() } else { Container::default() }
        }
    }

    fn volume_settings(&mut self) -> Container {
        Container {
            downloads: self.some(2, |dice| Download {
                url: dice.text(),
                sha256: dice.maybe(Self::digest),
                path: dice.text(),
                unpack: dice.flag(),
                executable: dice.flag(),
            }),
            volumes: self.some(2, |dice| {
                let source = match dice.below(3) {
                    0 => VolumeSource::Image(dice.text()),
                    1 => VolumeSource::Host(dice.text()),
                    _ => VolumeSource::Memory(dice.number()),
                };
                let writable = dice.flag() || matches!(source, VolumeSource::Memory(_));
                container::Volume { path: dice.text(), source, writable }
            }),
            ..Container::default()
        }
    }

    fn check(&mut self) -> Check {
        let port = match self.flag() {
            true => ProbePort::Number(1 + self.below(9_000) as u16),
            false => ProbePort::Index(self.below(3) as u32),
        };
        let probe = match self.below(4) {
            0 => Probe::Command(vec!["true".into(), self.text()]),
            1 => Probe::Http { port, path: format!("/{}", self.word()) },
            2 => Probe::Tcp { port },
            _ => Probe::Grpc { port, service: self.text() },
        };
        let probe = match self.version > 5 && self.flag() {
            true => Probe::Codes { of: Box::new(probe), good: vec![1 + self.below(500) as u16] },
            false => probe,
        };
        Check { probe, delay_ms: self.number(), interval_ms: self.number(), timeout_ms: self.number() }
    }

    fn spec(&mut self) -> Arc<TaskSpec> {
        let plain = self.plain_spec();
        if self.version == 1 {
            return Arc::new(plain);
        }
        let health = |dice: &mut Self| HealthCheck { check: dice.check(), grace_ms: 1, failures: 3 };
        let executor = |dice: &mut Self| ExecutorSpec {
            id: ExecutorId::new("ex").unwrap(),
            spec: Arc::new(dice.plain_spec()),
        };
        Arc::new(TaskSpec {
            container: self.maybe(Self::container).unwrap_or_default(),
            burst: Burst { cpus_milli: self.maybe(Self::number), memory_bytes: self.maybe(Self::number) },
            health: self.maybe(health),
            readiness: self.maybe(Self::check),
            max_completion_ms: self.number(),
            executor: self.maybe(executor),
            data: self.text().into_bytes(),
            more_health: if self.version > 5 { self.some(2, health) } else { Vec::new() },
            ..plain
        })
    }

    fn plain_spec(&mut self) -> TaskSpec {
        TaskSpec {
            argv: self.some(3, Self::text),
            env: self.map(),
            user: self.text(),
            resources: self.resources(),
            kill_grace_ms: self.number(),
            pids_max: self.number(),
            needs: self.some(2, Self::word),
            labels: self.map(),
            ..TaskSpec::default()
        }
    }

    fn agent_info(&mut self) -> AgentInfo {
        let attribute = |dice: &mut Self| match dice.flag() {
            true => AttributeValue::Text(dice.text()),
            false => AttributeValue::Milli(dice.number() as i64),
        };
        AgentInfo {
            hostname: self.text(),
            resources: self.resources(),
            attributes: self.some(3, |dice| (dice.word(), attribute(dice))).into_iter().collect(),
            features: self.some(3, Self::word).into_iter().collect::<BTreeSet<_>>(),
            isolation: self.word(),
            version: self.text(),
            ..AgentInfo::default()
        }
    }

    fn framework_info(&mut self) -> FrameworkInfo {
        FrameworkInfo {
            name: self.text(),
            user: self.text(),
            roles: self.some(3, Self::role),
            failover_timeout_ms: self.number(),
            ends_with_tasks: self.flag(),
            hostname: self.text(),
            labels: self.map(),
            revocable: false,
        }
    }

    fn random(&mut self) -> u128 {
        u128::from(self.number()) << 64 | u128::from(self.number())
    }

    fn caller(&mut self) -> Caller {
        if self.version > 3 {
            let (principal, kind) = (self.text().into(), self.of(&CallerKind::ALL));
            return Caller { principal, kind, revision: self.number() };
        }
        if self.flag() {
            Caller::master()
        } else {
            Caller { principal: self.text().into(), ..Caller::anonymous() }
        }
    }

    fn call_id(&mut self) -> CallId {
        CallId {
            framework: FrameworkId(self.number()),
            session: SessionId(self.number()),
            seq: self.number(),
            done_below: self.number(),
            content: self.number(),
        }
    }

    fn admin_id(&mut self) -> AdminId {
        AdminId { request: RequestId(self.random()), time: ClusterTime(self.number()) }
    }

    fn launch_status(&mut self) -> (LaunchId, Status) {
        (LaunchId(self.number()), self.status())
    }

    fn array(&mut self) -> Option<(u32, u32)> {
        self.maybe(|dice| (dice.number() as u32, dice.number() as u32))
    }

    fn refusal(&mut self) -> Refusal {
        let known = if self.version > 6 { Refusal::ALL.len() } else { self.known([8, 10, 10, 11, 11, 11]) };
        self.of(&Refusal::ALL[..known])
    }

    fn rejection(&mut self) -> Rejection {
        let known =
            if self.version > 6 { Rejection::ALL.len() } else { self.known([15, 16, 30, 54, 55, 55]) };
        self.of(&Rejection::ALL[..known])
    }

    fn task(&mut self) -> Result<TaskLaunch, Refusal> {
        match self.below(4) {
            0 => Err(self.refusal()),
            _ => Ok(TaskLaunch {
                task_id: self.task_id(),
                name: self.text(),
                env: self.map(),
                array: self.array(),
            }),
        }
    }

    fn operation(&mut self) -> Operation {
        if self.version > 1 && self.flag() {
            let member = |dice: &mut Self| Member { spec: dice.spec(), task: dice.task() };
            let first = member(self);
            return Operation::LaunchGroup([vec![first], self.some(3, member)].concat());
        }
        Operation::Launch(Launch { spec: self.spec(), tasks: self.some(4, Self::task) })
    }

    fn executor_id(&mut self) -> ExecutorId {
        ExecutorId::new(&self.word()).unwrap()
    }

    fn command(&mut self, kind: usize) -> Command {
        match kind {
            0 => Command::Form {
                cluster: ClusterId(self.random().to_be_bytes()),
                masters: self.some(3, |dice| (MasterId(dice.number()), dice.text())),
            },
            1 => Command::Tick,
            2 => Command::RegisterAgent {
                instance: RequestId(self.random()),
                info: self.agent_info(),
                boot_id: BootId(self.random()),
            },
            3 => Command::AttachAgent(Attach {
                agent: AgentId(self.number()),
                instance: RequestId(self.random()),
                info: self.agent_info(),
                boot_id: BootId(self.random()),
                last_seq: self.number(),
                digest: self.number(),
                held: self.maybe(|dice| {
                    dice.some(4, |dice| {
                        let (launch, status) = dice.launch_status();
                        Held { launch, status }
                    })
                }),
            }),
            4 => Command::MarkUnreachable { agent: AgentId(self.number()), attachment: self.number() },
            5 => Command::RemoveAgent { agent: AgentId(self.number()) },
            6 => Command::OpenSession {
                framework: self.maybe(Self::number).map(FrameworkId),
                origin: RequestId(self.random()),
                info: self.framework_info(),
            },
            7 => Command::Reconnect {
                framework: FrameworkId(self.number()),
                session: SessionId(self.number()),
            },
            8 => Command::Disconnect {
                framework: FrameworkId(self.number()),
                session: SessionId(self.number()),
            },
            9 => Command::Accept {
                call: self.call_id(),
                atomic: self.flag(),
                parts: self.some(3, |dice| AcceptPart {
                    agent: AgentId(dice.number()),
                    role: dice.role(),
                    offered: dice.resources(),
                    operations: dice.some(3, Self::operation),
                }),
            },
            10 => Command::Kill {
                call: self.call_id(),
                task: self.task_id(),
                grace_ms: self.maybe(Self::number),
            },
            11 => Command::Acknowledge {
                call: self.call_id(),
                acks: self.some(5, |dice| Ack {
                    launch: LaunchId(dice.number()),
                    master_seq: dice.number() as u32,
                    task_seq: dice.number() as u32,
                }),
            },
            12 => Command::Teardown { call: self.call_id() },
            13 => Command::AdminKill {
                call: self.admin_id(),
                framework: FrameworkId(self.number()),
                task: self.task_id(),
                grace_ms: self.maybe(Self::number),
            },
            14 => Command::AdminTeardown { call: self.admin_id(), framework: FrameworkId(self.number()) },
            15 => Command::Complete {
                framework: FrameworkId(self.number()),
                session: SessionId(self.number()),
                reason: self.of(&CompletionReason::ALL),
            },
            16 => Command::Statuses {
                agent: AgentId(self.number()),
                attachment: self.number(),
                statuses: self.some(5, Self::launch_status),
            },
            17 => Command::UpdateFramework { call: self.call_id(), info: self.framework_info() },
            18 => Command::ShutdownExecutor {
                call: self.call_id(),
                agent: AgentId(self.number()),
                executor: self.executor_id(),
            },
            19 => Command::Upgrade { call: self.admin_id(), level: 1 + self.number() as u32 % self.level() },
            20 => Command::AddMaster {
                call: self.admin_id(),
                master: MasterId(self.number()),
                address: self.word(),
                nonce: self.random().to_be_bytes(),
                replaces: self.maybe(|dice| MasterId(dice.number().max(1))),
            },
            21 => Command::RemoveMaster { call: self.admin_id(), master: MasterId(self.number()) },
            22 => Command::MoveMaster { master: MasterId(self.number()), address: self.word() },
            23 => Command::ForgetMaster { master: MasterId(self.number()) },
            24 => Command::OrderService {
                call: self.admin_id(),
                agent: AgentId(self.number()),
                order: self.service_order(),
            },
            25 => Command::AgentDue { agent: AgentId(self.number()) },
            26 => Command::ChangeAccess { call: self.admin_id(), order: self.access_order() },
            27 => Command::ClaimName {
                origin: RequestId(self.random()),
                info: self.framework_info(),
                expired: self.maybe(Self::number).map(SessionId),
            },
            28 => Command::PutState {
                call: self.call_id(),
                writes: self.some(3, |dice| StateWrite {
                    key: dice.text(),
                    value: dice.maybe(|dice| dice.text().into_bytes()),
                    expect: Expect::from_revision(dice.maybe(Self::number)),
                }),
            },
            29 => Command::ResumeAgents(self.some(3, |dice| Resume {
                agent: AgentId(dice.number()),
                caller: dice.caller(),
                attachment: dice.number(),
                last_seq: dice.number(),
                digest: dice.number(),
            })),
            _ => unreachable!("there are {COMMANDS} kinds"),
        }
    }

    pub(crate) fn entry(&mut self, kind: usize) -> Entry {
        Entry {
            term: self.number(),
            time: ClusterTime(self.number()),
            wall_ms: self.number(),
            caller: self.caller(),
            command: self.command(kind),
        }
    }

    fn answer(&mut self) -> Answer {
        Answer {
            index: self.number(),
            content: self.number(),
            first_launch: LaunchId(self.number()),
            outcomes: self.some(5, |dice| dice.maybe(Self::refusal)),
            rejected: self.maybe(Self::rejection),
        }
    }

    fn task_image(&mut self) -> TaskImage {
        let mut digest = [0; 32];
        digest[..16].copy_from_slice(&self.random().to_be_bytes());
        let mut image = TaskImage {
            assignment: None,
            launch_id: LaunchId(self.number()),
            task_id: self.task_id(),
            name: self.text(),
            framework: FrameworkId(self.number()),
            agent: AgentId(self.number()),
            role: self.role(),
            digest: SpecDigest(digest),
            env: self.map(),
            array: self.array(),
            resources: self.resources(),
            agent_seq: self.number(),
            kill: self.maybe(|dice| KillOrder {
                grace_ms: dice.number(),
                agent_seq: dice.number(),
                reason: dice.reason(),
            }),
            status: self.status(),
            agent_status: self.maybe(Self::status),
            pending: self.some(3, Self::status),
            created_at: ClusterTime(self.number()),
            created_wall_ms: self.number(),
            started_wall_ms: self.maybe(Self::number),
            finished_wall_ms: self.maybe(Self::number),
            group: None,
            kind: LaunchKind::Task,
            preemption: None,
        };
        if self.version > 1 {
            image.group = self
                .maybe(|dice| Group { first: LaunchId(1 + dice.below(99)), size: 1 + dice.below(9) as u32 });
            image.kind = match self.below(3) {
                0 => LaunchKind::Task,
                1 => LaunchKind::Executor(ExecutorId::new(image.task_id.as_str()).unwrap()),
                _ => LaunchKind::TaskOf(LaunchId(1 + self.below(99))),
            };
        }
        image
    }

    fn agent(&mut self) -> Agent {
        Agent {
            id: AgentId(self.number()),
            info: self.agent_info(),
            instance: RequestId(self.random()),
            boot_id: BootId(self.random()),
            state: match self.flag() {
                true => AgentState::Reachable,
                false => AgentState::Unreachable { since: ClusterTime(self.number()) },
            },
            last_seq: self.number(),
            used: self.resources(),
            attachment: self.number(),
            registered_at: ClusterTime(self.number()),
            registered_wall_ms: self.number(),
            contact: Default::default(),
            service: if self.version < 3 { AgentService::Active } else { self.service() },
            windows: if self.version < 3 { Vec::new() } else { self.some(3, Self::window) },
            claims: Default::default(),
        }
    }

    fn moment(&mut self) -> Moment {
        Moment { at: ClusterTime(self.number()), wall_ms: self.number() }
    }

    fn service(&mut self) -> AgentService {
        let drain = Drain {
            waits: false,
            since: self.moment(),
            deadline: self.moment(),
            grace_max_ms: self.maybe(Self::number),
            then: match self.below(3) {
                0 => AfterDrain::Stay,
                1 => AfterDrain::Return(self.moment()),
                _ => AfterDrain::Remove,
            },
        };
        match self.below(4) {
            0 => AgentService::Active,
            1 => AgentService::Deactivated,
            2 => AgentService::Draining(drain),
            _ => AgentService::Drained(drain),
        }
    }

    fn window(&mut self) -> Window {
        Window {
            begins: self.moment(),
            length_ms: self.number(),
            notice_ms: self.number(),
            grace_max_ms: self.maybe(Self::number),
        }
    }

    fn service_order(&mut self) -> ServiceOrder {
        let grace_max_ms = self.maybe(Self::number);
        match self.below(5) {
            0 => ServiceOrder::Drain { deadline_ms: self.number(), grace_max_ms, remove: self.flag() },
            1 => ServiceOrder::Plan {
                begins_wall_ms: self.number(),
                length_ms: self.number(),
                notice_ms: self.number(),
                grace_max_ms,
            },
            2 => ServiceOrder::Deactivate,
            3 => ServiceOrder::Reactivate { windows: self.flag() },
            _ => ServiceOrder::Remove { with_tasks: self.flag() },
        }
    }

    /// The highest level of the log in its version.
    fn level(&self) -> u32 {
        self.known([1, 1, 2, 3, 4, level::VOLUMES as usize]) as u32
    }

    fn digest(&mut self) -> [u8; 32] {
        std::array::from_fn(|_| self.next() as u8)
    }

    fn framework(&mut self) -> Framework {
        Framework {
            id: FrameworkId(self.number()),
            info: self.framework_info(),
            owner: self.caller(),
            given_to: if self.version > 3 { self.maybe(|dice| dice.word().into()) } else { None },
            origin: RequestId(self.random()),
            by_name: self.version > 6 && self.flag(),
            session: SessionId(self.number()),
            state: match self.below(3) {
                0 => FrameworkState::Connected,
                1 => FrameworkState::Disconnected { deadline: ClusterTime(self.number()) },
                _ => FrameworkState::Completed { at: ClusterTime(self.number()) },
            },
            completion_reason: self.text(),
            launched: self.flag(),
            live_tasks: self.number(),
            spec_bytes: self.number(),
            registered_at: ClusterTime(self.number()),
            registered_wall_ms: self.number(),
        }
    }

    pub(crate) fn segment(&mut self, kind: usize) -> Segment {
        match kind {
            0 => Segment::Meta(Meta {
                level: self.number() as u32,
                cluster: self.maybe(|dice| ClusterId(dice.random().to_be_bytes())),
                masters: self.some(3, |dice| {
                    let master = Master::founder(MasterId(dice.number()), dice.text());
                    let later = dice.version > 2;
                    Master {
                        nonce: if later { dice.maybe(|dice| dice.random().to_be_bytes()) } else { None },
                        leaves: later && dice.flag(),
                        ..master
                    }
                }),
                time: ClusterTime(self.number()),
                applied: self.number(),
                last_id: self.number(),
                last_finished: self.number(),
                recovered_at: None,
                ..Meta::default()
            }),
            1 => Segment::Agents(self.some(3, Self::agent)),
            2 => Segment::Frameworks(self.some(3, Self::framework)),
            3 => Segment::Sessions(self.some(3, |dice| SessionImage {
                session: SessionId(dice.number()),
                framework: FrameworkId(dice.number()),
                origin: RequestId(dice.random()),
                done_below: dice.number(),
            })),
            4 => Segment::Answers(self.some(3, |dice| AnswerImage {
                session: SessionId(dice.number()),
                seq: dice.number(),
                answer: dice.answer(),
            })),
            5 => Segment::AdminAnswers(self.some(3, |dice| AdminAnswerImage {
                request: RequestId(dice.random()),
                until: ClusterTime(dice.number()),
                answer: dice.answer(),
            })),
            6 => Segment::Specs(
                self.some(3, |dice| SpecImage { framework: FrameworkId(dice.number()), spec: dice.spec() }),
            ),
            7 => Segment::Tasks(self.some(3, Self::task_image)),
            8 => Segment::Finished(
                self.some(3, |dice| FinishedImage { number: dice.number(), task: dice.task_image() }),
            ),
            9 => Segment::GoneAgents(self.some(3, |dice| GoneAgent {
                id: AgentId(dice.number()),
                hostname: dice.text(),
                since: dice.moment(),
                was_empty: dice.version > 7 && dice.flag(),
            })),
            10 => Segment::Access(AccessMeta {
                protection: self.of(&Protection::ALL),
                authorities: self.some(3, Self::authority),
                last_master: MasterId(self.number()),
                last_version: self.number(),
                master_authority: if self.version > 4 { self.number() as u32 } else { 0 },
                previous_ca_tokens: self.token_ids(),
                machines: if self.version > 7 { self.some(3, Self::machine) } else { Vec::new() },
                unknown_agents: (self.version > 7 && self.flag()).then(|| self.some(3, Self::unknown_agent)),
                providers: if self.version > 8 { self.some(2, Self::provider) } else { Vec::new() },
            }),
            11 => Segment::Nodes(self.some(3, Self::node)),
            12 => Segment::AgentKeys(self.some(3, |dice| (AgentId(dice.number()), KeyId(dice.digest())))),
            13 => Segment::JoinTokens(self.some(3, Self::join_token)),
            14 => Segment::Accounts(self.some(3, |dice| Account {
                name: dice.word().into(),
                revision: dice.number(),
                grants: dice.some(3, Self::grant).into(),
                tokens: dice.some(3, Self::account_token),
                identity: (dice.version > 8 && dice.flag()).then(|| dice.identity()),
            })),
            15 => Segment::Secrets(self.some(3, Self::secret)),
            16 => Segment::StateEntries(self.some(3, |dice| {
                let entry =
                    StateEntry { key: dice.text(), value: dice.text().into_bytes(), revision: dice.number() };
                (FrameworkId(dice.number()), entry)
            })),
            _ => unreachable!("there are {SEGMENTS} kinds"),
        }
    }
}

pub(crate) const COMMANDS: usize = 30;
/// Those of the first release.
pub(crate) const FIRST_COMMANDS: usize = 17;
/// Those that came with groups and executors, too.
pub(crate) const SECOND_COMMANDS: usize = 19;
/// Those that came with changes of masters, too.
pub(crate) const THIRD_COMMANDS: usize = 26;
/// Those of the fourth to sixth version.
pub(crate) const FOURTH_COMMANDS: usize = 27;
pub(crate) const SEGMENTS: usize = 17;
pub(crate) const FOURTH_SEGMENTS: usize = 16;
/// Those of the first two versions.
pub(crate) const FIRST_SEGMENTS: usize = 9;
pub(crate) const THIRD_SEGMENTS: usize = 10;
