//! Every RPC that this port serves: what it is called, what it takes, and what its caller must be allowed to do. A
//! method that is not here does not exist for clients, and one that is here has a row in every table below.

use proffer_types::{Action, Object};

/// Largest Accept.
const ACCEPT_BYTES_MAX: usize = 16 << 20;
/// Largest PutState, with room for the encoding of its keys and values.
const PUT_STATE_BYTES_MAX: usize = 4 << 20;
/// Largest message of an agent's session. What a node holds is listed in parts of 1 MiB.
const SESSION_BYTES_MAX: usize = 4 << 20;
/// Largest message of any other call.
const BYTES_MAX: usize = 256 << 10;

macro_rules! rpcs {
    ($($(#[$doc:meta])* $rpc:ident = $path:literal,)*) => {
        /// A method of a service.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Rpc { $($(#[$doc])* $rpc,)* }

        impl Rpc {
            /// Every method.
            pub const ALL: &'static [Self] = &[$(Self::$rpc,)*];

            /// The path under which it is called.
            pub fn path(self) -> &'static str {
                match self { $(Self::$rpc => $path,)* }
            }

            /// The method of this path.
            pub fn of(path: &str) -> Option<Self> {
                match path { $($path => Some(Self::$rpc),)* _ => None }
            }
        }
    };
}

rpcs! {
    /// A framework's event stream.
    Subscribe = "/proffer.scheduler.v1.SchedulerService/Subscribe",
    /// The same, unless another instance is active.
    SubscribeByName = "/proffer.scheduler.v1.SchedulerService/SubscribeByName",
    /// Renewal of the active instance's lease.
    KeepAlive = "/proffer.scheduler.v1.SchedulerService/KeepAlive",
    /// Changes of a framework's stored state.
    PutState = "/proffer.scheduler.v1.SchedulerService/PutState",
    /// A page of it.
    GetState = "/proffer.scheduler.v1.SchedulerService/GetState",
    /// A stream of its changes.
    WatchState = "/proffer.scheduler.v1.SchedulerService/WatchState",
    /// Uses of offers.
    Accept = "/proffer.scheduler.v1.SchedulerService/Accept",
    /// Offers given back.
    Decline = "/proffer.scheduler.v1.SchedulerService/Decline",
    /// No offers.
    Suppress = "/proffer.scheduler.v1.SchedulerService/Suppress",
    /// Offers again.
    Revive = "/proffer.scheduler.v1.SchedulerService/Revive",
    /// A task's end.
    Kill = "/proffer.scheduler.v1.SchedulerService/Kill",
    /// Statuses seen.
    Acknowledge = "/proffer.scheduler.v1.SchedulerService/Acknowledge",
    /// Statuses wanted.
    Reconcile = "/proffer.scheduler.v1.SchedulerService/Reconcile",
    /// An executor's end.
    ShutdownExecutor = "/proffer.scheduler.v1.SchedulerService/ShutdownExecutor",
    /// Bytes for an executor.
    SendMessage = "/proffer.scheduler.v1.SchedulerService/SendMessage",
    /// A framework's new info.
    UpdateFramework = "/proffer.scheduler.v1.SchedulerService/UpdateFramework",
    /// A framework's end.
    Teardown = "/proffer.scheduler.v1.SchedulerService/Teardown",
    /// An agent's session.
    Session = "/proffer.agent.v1.AgentService/Session",
    /// Data that an agent brings.
    Data = "/proffer.agent.v1.AgentService/Data",
    /// The secrets of a launch.
    GetSecrets = "/proffer.agent.v1.AgentService/GetSecrets",
    /// A node becomes part of the cluster.
    Join = "/proffer.access.v1.AccessService/Join",
    /// Other accounts, tokens, nodes or secrets.
    ChangeAccess = "/proffer.access.v1.AccessService/ChangeAccess",
    /// All accounts, tokens, nodes and secrets.
    GetAccess = "/proffer.access.v1.AccessService/GetAccess",
    /// What somebody may do.
    CheckAccess = "/proffer.access.v1.AccessService/CheckAccess",
    /// The next cluster key.
    PrepareKeys = "/proffer.access.v1.AccessService/PrepareKeys",
    /// The cluster at a glance.
    GetStatus = "/proffer.admin.v1.AdminService/GetStatus",
    /// Tasks.
    ListTasks = "/proffer.admin.v1.AdminService/ListTasks",
    /// A task.
    GetTask = "/proffer.admin.v1.AdminService/GetTask",
    /// Agents.
    ListAgents = "/proffer.admin.v1.AdminService/ListAgents",
    /// An agent.
    GetAgent = "/proffer.admin.v1.AdminService/GetAgent",
    /// Frameworks.
    ListFrameworks = "/proffer.admin.v1.AdminService/ListFrameworks",
    /// A framework.
    GetFramework = "/proffer.admin.v1.AdminService/GetFramework",
    /// Offers.
    ListOffers = "/proffer.admin.v1.AdminService/ListOffers",
    /// Endpoints of tasks.
    ListEndpoints = "/proffer.admin.v1.AdminService/ListEndpoints",
    /// Executors.
    ListExecutors = "/proffer.admin.v1.AdminService/ListExecutors",
    /// Masters.
    ListMasters = "/proffer.admin.v1.AdminService/ListMasters",
    /// Other masters.
    ChangeMasters = "/proffer.admin.v1.AdminService/ChangeMasters",
    /// A backup.
    SaveSnapshot = "/proffer.admin.v1.AdminService/SaveSnapshot",
    /// Why something is as it is.
    Explain = "/proffer.admin.v1.AdminService/Explain",
    /// Somebody's task's end.
    KillTask = "/proffer.admin.v1.AdminService/KillTask",
    /// Somebody's framework's end.
    TeardownFramework = "/proffer.admin.v1.AdminService/TeardownFramework",
    /// An agent's tasks leave.
    DrainAgent = "/proffer.admin.v1.AdminService/DrainAgent",
    /// An agent gets no more tasks.
    DeactivateAgent = "/proffer.admin.v1.AdminService/DeactivateAgent",
    /// An agent gets tasks again.
    ReactivateAgent = "/proffer.admin.v1.AdminService/ReactivateAgent",
    /// An agent's end.
    RemoveAgent = "/proffer.admin.v1.AdminService/RemoveAgent",
    /// A task's output.
    ReadLogs = "/proffer.admin.v1.AdminService/ReadLogs",
    /// What becomes true.
    WatchEvents = "/proffer.admin.v1.AdminService/WatchEvents",
    /// A program in a task's container.
    Exec = "/proffer.admin.v1.AdminService/Exec",
    /// A task's terminal.
    Attach = "/proffer.admin.v1.AdminService/Attach",
    /// A sandbox's files.
    ListFiles = "/proffer.admin.v1.AdminService/ListFiles",
    /// What is in them.
    ReadFiles = "/proffer.admin.v1.AdminService/ReadFiles",
    /// Files for a sandbox.
    WriteFiles = "/proffer.admin.v1.AdminService/WriteFiles",
    /// What an agent's tasks use.
    WatchUsage = "/proffer.admin.v1.AdminService/WatchUsage",
    /// The images of an agent.
    ListImages = "/proffer.admin.v1.AdminService/ListImages",
    /// An image for an agent.
    PullImage = "/proffer.admin.v1.AdminService/PullImage",
    /// Room for others.
    PruneImages = "/proffer.admin.v1.AdminService/PruneImages",
    /// Which master leads.
    WatchLeader = "/proffer.admin.v1.AdminService/WatchLeader",
    /// The requests to a framework's API, and its responses.
    ServeApi = "/proffer.proxy.v1.ProxyService/Serve",
    /// A request to a framework's API.
    CallApi = "/proffer.proxy.v1.ProxyService/Call",
    /// Whether a framework serves its API.
    GetService = "/proffer.proxy.v1.ProxyService/GetService",
    /// Whether the master serves.
    HealthCheck = "/grpc.health.v1.Health/Check",
    /// The same, as a stream.
    HealthWatch = "/grpc.health.v1.Health/Watch",
    /// What can be called.
    Reflection = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    /// What can be called, for older tools.
    ReflectionAlpha = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
}

/// What happens when much is asked at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Never refused for being too much: bounded by what lives in the cluster.
    Vital,
    /// Launches and operators' changes.
    Write,
    Read,
    /// What lasts as long as its caller wants: bounded by the connections to agents and frameworks that a master carries.
    Carried,
}

impl Rpc {
    /// What its caller must be allowed to do.
    pub fn action(self) -> Action {
        match self {
            Self::Subscribe
            | Self::SubscribeByName
            | Self::KeepAlive
            | Self::PutState
            | Self::GetState
            | Self::WatchState
            | Self::Accept
            | Self::Decline
            | Self::Suppress
            | Self::Revive
            | Self::Kill
            | Self::Acknowledge
            | Self::Reconcile
            | Self::ShutdownExecutor
            | Self::SendMessage
            | Self::UpdateFramework
            | Self::Teardown => Action::RunFramework,
            Self::Session | Self::Data | Self::GetSecrets => Action::ActAsAgent,
            Self::ServeApi => Action::RunFramework,
            Self::CallApi | Self::GetService => Action::CallFramework,
            Self::Join => Action::Join,
            Self::PrepareKeys => Action::ActAsMaster,
            Self::ChangeAccess | Self::GetAccess => Action::ChangeAccess,
            Self::GetStatus | Self::ListMasters => Action::ViewCluster,
            Self::ListAgents | Self::GetAgent | Self::WatchUsage | Self::ListImages => Action::ViewAgents,
            Self::ListTasks
            | Self::GetTask
            | Self::ListEndpoints
            | Self::ListExecutors
            | Self::WatchEvents
            | Self::Explain => Action::ViewTasks,
            Self::ListFrameworks | Self::GetFramework | Self::ListOffers => Action::ViewFrameworks,
            Self::KillTask => Action::KillTask,
            Self::TeardownFramework => Action::EndFramework,
            Self::ChangeMasters | Self::SaveSnapshot => Action::ChangeMasters,
            Self::DrainAgent
            | Self::DeactivateAgent
            | Self::ReactivateAgent
            | Self::RemoveAgent
            | Self::PullImage
            | Self::PruneImages => Action::ChangeAgents,
            Self::ReadLogs | Self::ListFiles | Self::ReadFiles => Action::ReadOutput,
            Self::Exec | Self::Attach | Self::WriteFiles => Action::EnterTask,
            Self::HealthCheck | Self::HealthWatch => Action::Ask,
            Self::WatchLeader | Self::CheckAccess | Self::Reflection | Self::ReflectionAlpha => {
                Action::Reflect
            }
        }
    }

    /// What is asked before the message is read. Those about secrets take another right than the rest of their methods.
    pub fn first_action(self) -> Action {
        match self {
            Self::ChangeAccess | Self::GetAccess => Action::Reflect,
            other => other.action(),
        }
    }

    /// What he must be allowed to do it to, as far as the method alone tells. What else a call is about is asked where that
    /// is looked up.
    pub fn object(self) -> Object<'static> {
        match self.action() {
            Action::ChangeAgents | Action::ChangeMasters => Object::Cluster,
            _ => Object::Any,
        }
    }

    /// What happens to it when much is asked at once.
    pub fn class(self) -> Class {
        match self {
            Self::Accept
            | Self::PutState
            | Self::SendMessage
            | Self::UpdateFramework
            | Self::TeardownFramework
            | Self::Join
            | Self::ChangeAccess
            | Self::DrainAgent
            | Self::DeactivateAgent
            | Self::ReactivateAgent
            | Self::RemoveAgent => Class::Write,
            // An operator may need them most when the cluster is overloaded.
            Self::ChangeMasters | Self::PrepareKeys => Class::Vital,
            Self::GetStatus
            | Self::GetState
            | Self::WatchState
            | Self::ListTasks
            | Self::GetTask
            | Self::ListAgents
            | Self::GetAgent
            | Self::ListFrameworks
            | Self::GetFramework
            | Self::ListOffers
            | Self::ListEndpoints
            | Self::ListExecutors
            | Self::ListMasters
            | Self::GetAccess
            | Self::CheckAccess
            | Self::Explain
            | Self::GetService
            | Self::ReadLogs
            | Self::WatchEvents
            | Self::SaveSnapshot
            | Self::Exec
            | Self::Attach
            | Self::ListFiles
            | Self::ReadFiles
            | Self::ListImages
            | Self::PullImage
            | Self::PruneImages
            | Self::WatchUsage => Class::Read,
            Self::WriteFiles | Self::ServeApi | Self::CallApi => Class::Carried,
            Self::Subscribe
            | Self::SubscribeByName
            | Self::KeepAlive
            | Self::Decline
            | Self::Suppress
            | Self::Revive
            | Self::Kill
            | Self::ShutdownExecutor
            | Self::Acknowledge
            | Self::Reconcile
            | Self::Teardown
            | Self::Session
            | Self::Data
            | Self::GetSecrets
            | Self::KillTask
            | Self::WatchLeader
            | Self::HealthCheck
            | Self::HealthWatch
            | Self::Reflection
            | Self::ReflectionAlpha => Class::Vital,
        }
    }

    /// Largest message it takes, in bytes.
    pub fn bytes_max(self) -> usize {
        match self {
            Self::Accept => ACCEPT_BYTES_MAX,
            Self::PutState => PUT_STATE_BYTES_MAX,
            Self::Session => SESSION_BYTES_MAX,
            Self::CallApi => proffer_client::api::BODY_BYTES_MAX + BYTES_MAX,
            _ => BYTES_MAX,
        }
    }

    /// Whether its caller sends a stream: such a body may stay open for ever, but not in the middle of a message.
    pub fn takes_stream(self) -> bool {
        matches!(
            self,
            Self::Session
                | Self::Data
                | Self::Exec
                | Self::Attach
                | Self::ServeApi
                | Self::WriteFiles
                | Self::Reflection
                | Self::ReflectionAlpha
        )
    }

    /// Whether it answers with a stream.
    pub fn gives_stream(self) -> bool {
        let unary = matches!(self, Self::WriteFiles);
        let streams = matches!(
            self,
            Self::Subscribe
                | Self::SubscribeByName
                | Self::WatchState
                | Self::ReadLogs
                | Self::WatchEvents
                | Self::SaveSnapshot
                | Self::ReadFiles
                | Self::WatchUsage
                | Self::PullImage
                | Self::CallApi
                | Self::WatchLeader
                | Self::HealthWatch
        );
        (self.takes_stream() && !unary) || streams
    }

    /// Whether it may have taken effect although its caller's deadline has passed.
    pub fn mutates(self) -> bool {
        matches!(self.class(), Class::Write)
            || matches!(
                self,
                Self::Subscribe
                    | Self::SubscribeByName
                    | Self::Decline
                    | Self::Suppress
                    | Self::Revive
                    | Self::Kill
                    | Self::Acknowledge
                    | Self::ShutdownExecutor
                    | Self::Teardown
                    | Self::KillTask
                    | Self::WriteFiles
                    | Self::PullImage
                    | Self::PruneImages
                    | Self::ServeApi
                    | Self::CallApi
                    | Self::ChangeMasters
            )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message;
    use prost_types::FileDescriptorSet;

    use super::*;

    /// A method that were served without a row here would be served without asking who calls.
    #[test]
    fn every_method_of_every_service_has_a_row() {
        let sets = [
            proffer_wire::DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ];
        let mut paths = BTreeSet::new();
        for set in sets {
            let files = FileDescriptorSet::decode(set).expect("a descriptor set").file;
            // Executors are served by agents, on sockets of their own.
            for file in files.into_iter().filter(|file| !file.package().starts_with("proffer.executor.")) {
                for service in &file.service {
                    let methods = service.method.iter();
                    paths.extend(
                        methods.map(|m| format!("/{}.{}/{}", file.package(), service.name(), m.name())),
                    );
                }
            }
        }
        let rows: BTreeSet<String> = Rpc::ALL.iter().map(|rpc| rpc.path().to_owned()).collect();
        assert_eq!(paths, rows);
        assert!(Rpc::ALL.iter().all(|rpc| Rpc::of(rpc.path()) == Some(*rpc)));
    }

    /// After its deadline, a call that changes something is reported as OUTCOME_UNKNOWN and not as failed.
    #[test]
    fn every_call_of_a_framework_but_a_read_may_have_taken_effect() {
        let calls = Rpc::ALL.iter().filter(|rpc| rpc.action() == Action::RunFramework);
        let harmless: Vec<Rpc> = calls.filter(|rpc| !rpc.mutates()).copied().collect();
        assert_eq!(harmless, [Rpc::KeepAlive, Rpc::GetState, Rpc::WatchState, Rpc::Reconcile]);
    }

    /// A place is held until the answer begins: here that is when the caller has said everything.
    #[test]
    fn who_is_answered_last_holds_no_place() {
        let lasting = |rpc: &&Rpc| rpc.takes_stream() && !rpc.gives_stream();
        let classes: Vec<Class> = Rpc::ALL.iter().filter(lasting).map(|rpc| rpc.class()).collect();
        assert_eq!(classes, [Class::Carried]);
    }
}
