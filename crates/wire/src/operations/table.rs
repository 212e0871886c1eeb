//! The table. A method without a row does not exist for clients.

use proffer_types::claim::MoveStep;
use proffer_types::level::{FIRST, V0_3, V0_4, V0_5, V0_6};
use proffer_types::maintenance::NO_DEADLINE;

use super::Kind::{Agent, Boolean, Integer, Labels, Number, Text, Time};
use super::rpcs;
use crate::admin::v1 as pb;
use crate::from_proto;

rpcs! {
    // `Rpc: permission, class, flags`, with `= Method` after a name that is not the method's.
    methods {
        "proffer.scheduler.v1.SchedulerService" {
            Subscribe: RunFramework, Vital, gives_stream, mutates;
            SubscribeByName: RunFramework, Vital, gives_stream, mutates;
            KeepAlive: RunFramework, Vital;
            PutState: RunFramework, Write, mutates;
            GetState: RunFramework, Read;
            WatchState: RunFramework, Read, gives_stream;
            Seal: RunFramework, Read;
            Unseal: RunFramework, Read;
            GetCertificates: RunFramework, Read;
            Accept: RunFramework, Write, mutates;
            Decline: RunFramework, Vital, mutates;
            Suppress: RunFramework, Vital, mutates;
            Revive: RunFramework, Vital, mutates;
            SetDemand: RunFramework, Vital, mutates;
            Kill: RunFramework, Vital, mutates;
            Acknowledge: RunFramework, Vital, mutates;
            Reconcile: RunFramework, Vital;
            ShutdownExecutor: RunFramework, Vital, mutates;
            SendMessage: RunFramework, Write, mutates;
            UpdateFramework: RunFramework, Write, mutates;
            Teardown: RunFramework, Vital, mutates;
        }
        "proffer.agent.v1.AgentService" {
            Session: ActAsAgent, Vital, takes_stream, gives_stream;
            Standby: ActAsAgent, Vital, takes_stream, gives_stream;
            Data: ActAsAgent, Vital, takes_stream, gives_stream;
            GetSecrets: ActAsAgent, Vital;
        }
        "proffer.access.v1.AccessService" {
            Join: Join, Write, mutates;
            ChangeAccess: ChangeAccess, Write, mutates;
            GetAccess: ChangeAccess, Read;
            CheckAccess: Reflect, Read;
            PrepareKeys: ActAsMaster, Vital;
        }
        "proffer.signin.v1.SignInService" {
            // As reads, they cannot take the places of joining nodes while a provider hangs.
            BeginSignIn: Join, Read;
            FinishSignIn: Join, Read, mutates;
            ExchangeToken: Join, Read, mutates;
            ChangeProvider: ChangeAccess, Write, mutates;
            ListProviders: ChangeAccess, Read;
        }
        "proffer.admin.v1.AdminService" {
            GetStatus: ViewCluster, Read;
            ListTasks: ViewTasks, Read;
            GetTask: ViewTasks, Read;
            ListAgents: ViewAgents, Read;
            GetAgent: ViewAgents, Read;
            ListFrameworks: ViewFrameworks, Read;
            GetFramework: ViewFrameworks, Read;
            ListOffers: ViewFrameworks, Read;
            ListEndpoints: ViewTasks, Read;
            ListExecutors: ViewTasks, Read;
            ListVolumes: ViewVolumes, Read;
            GetVolume: ViewVolumes, Read;
            ListReservations: ViewVolumes, Read;
            ListRoles: ViewFrameworks, Read;
            GetRole: ViewFrameworks, Read;
            ListSettings: ViewCluster, Read;
            ListNetworks: ViewVolumes, Read;
            GetNetwork: ViewVolumes, Read;
            CheckNetwork: ViewAgents, Read;
            WhatIf: ViewCluster, Read;
            ListMasters: ViewCluster, Read;
            // An operator may need it most when the cluster is overloaded.
            ChangeMasters: ChangeMasters, Vital, mutates;
            SaveSnapshot: ChangeMasters, Read, gives_stream;
            Explain: ViewTasks, Read;
            ReadLogs: ReadOutput, Read, gives_stream;
            WatchEvents: ViewTasks, Read, gives_stream;
            Exec: EnterTask, Read, takes_stream, gives_stream;
            Attach: EnterTask, Read, takes_stream, gives_stream;
            ListFiles: ReadOutput, Read;
            ReadFiles: ReadOutput, Read, gives_stream;
            WriteFiles: EnterTask, Carried, takes_stream, mutates;
            WatchUsage: ViewAgents, Read, gives_stream;
            ListImages: ViewAgents, Read;
            InspectImage: ViewAgents, Read;
            PullImage: ChangeAgents, Read, gives_stream, mutates;
            PruneImages: ChangeAgents, Read, mutates;
            BackupVolume: ReadVolume, Read, gives_stream;
            RestoreVolume: ChangeVolumes, Carried, takes_stream, mutates;
            WatchLeader: Reflect, Vital, gives_stream;
        }
        "proffer.proxy.v1.ProxyService" {
            ServeApi = Serve: RunFramework, Carried, takes_stream, gives_stream, mutates;
            CallApi = Call: CallFramework, Carried, gives_stream, mutates;
            GetService: CallFramework, Read;
        }
        "proffer.delegation.v1.DelegationService" {
            Delegate: Launch, Write, mutates;
        }
        "proffer.blobs.v1.BlobService" {
            PutBlob: Launch, Carried, takes_stream, mutates;
            GetBlob: ActAsAgent, Carried, gives_stream;
            ListBlobs: ActAsAgent, Read;
            KeepBlobs: Launch, Carried, mutates;
        }
        "proffer.backups.v1.BackupService" {
            GetBackupKeys: Launch, Read;
            RunBackupJob: Launch, Carried, gives_stream, mutates;
        }
        "proffer.problems.v1.ProblemService" {
            ListProblems: ViewCluster, Read;
        }
        "proffer.scaling.v1.ScalingService" {
            // It creates join tokens, which only an administrator may do.
            ScaleCluster: ChangeAccess, Write, mutates;
            GetScaling: ViewAgents, Read;
        }
        "grpc.health.v1.Health" {
            HealthCheck = Check: Ask, Vital;
            HealthWatch = Watch: Ask, Vital, gives_stream;
        }
        "grpc.reflection.v1.ServerReflection" {
            Reflection = ServerReflectionInfo: Reflect, Vital, takes_stream, gives_stream;
        }
        "grpc.reflection.v1alpha.ServerReflection" {
            ReflectionAlpha = ServerReflectionInfo: Reflect, Vital, takes_stream, gives_stream;
        }
    }

    // `Rpc(request, response) = parser and handler: permission, class, cluster version, name in errors`; then the REST
    // route with its operation ID and summary, the fields of its body, and the request that they stand for.
    orders {
        KillTask(KillTaskRequest, KillTaskResponse) = kill_task: KillTask, Vital, FIRST, "kill a task";
        "/api/v1/tasks/{framework}/{task}/kill" "killTask" "Kill a task" {
            grace_ms: Integer "Grace period between SIGTERM and SIGKILL; overrides the task's own",
        } => |given| {
            framework_id: given.need("framework")?, task_id: given.need("task")?, grace_ms: given.get("grace_ms"),
        }

        TeardownFramework(TeardownFrameworkRequest, TeardownFrameworkResponse) = teardown_framework:
            EndFramework, Write, FIRST, "tear down a framework";
        "/api/v1/frameworks/{framework}/teardown" "teardownFramework" "Tear down a framework and kill its tasks" {
        } => |given| { framework_id: given.need("framework")?, }

        DrainAgent(DrainAgentRequest, DrainAgentResponse) = drain_agent: ChangeAgents, Write, 2, "drain an agent";
        "/api/v1/agents/{agent}/drain" "drainAgent" "Drain an agent, now or for a maintenance window" {
            deadline_ms: Integer "Time until the remaining tasks are killed. With `begins_at`: how long before that time \
                the drain starts [default: 600000, but the pods of packages stay while their systems depend on them]",
            grace_max_ms: Integer "Maximum grace period between SIGTERM and SIGKILL; tasks with a shorter one keep theirs",
            remove: Boolean "Decommission the node: remove the agent once it is drained and disconnected",
            begins_at: Time "Start of the maintenance window, in RFC 3339 [default: the deadline]",
            length_ms: Integer "Length of the maintenance window, after which the agent is reactivated",
        } => |given| {
            agent_id: given.need("agent")?,
            deadline_ms: given.get("deadline_ms").unwrap_or(NO_DEADLINE),
            grace_max_ms: given.get("grace_max_ms"),
            remove: given.or_default("remove"),
            window: given.both("begins_at", "length_ms")?
                .map(|(begins_ms, length_ms)| pb::drain_agent_request::Window { begins_ms, length_ms }),
        }

        DeactivateAgent(DeactivateAgentRequest, DeactivateAgentResponse) = deactivate_agent:
            ChangeAgents, Write, 2, "deactivate an agent";
        "/api/v1/agents/{agent}/deactivate" "deactivateAgent" "Stop scheduling new tasks on an agent" {
        } => |given| { agent_id: given.need("agent")?, }

        ReactivateAgent(ReactivateAgentRequest, ReactivateAgentResponse) = reactivate_agent:
            ChangeAgents, Write, 2, "reactivate an agent";
        "/api/v1/agents/{agent}/reactivate" "reactivateAgent" "Return an agent to service" {
            windows: Boolean "Also cancel maintenance windows",
        } => |given| { agent_id: given.need("agent")?, windows: given.or_default("windows"), }

        RemoveAgent(RemoveAgentRequest, RemoveAgentResponse) = remove_agent: ChangeAgents, Write, 2, "remove an agent";
        "/api/v1/agents/{agent}/gone" "removeAgent" "Remove an agent whose node will not return" {
            with_tasks: Boolean "Remove it even if tasks may still be running on it",
        } => |given| { agent_id: given.need("agent")?, with_tasks: given.or_default("with_tasks"), }

        SetRoles(SetRolesRequest, SetRolesResponse) = set_roles: ChangeRoles, Write, V0_3, "change role settings";
        "/api/v1/roles/{role}/set" "setRole" "Change the weight, guarantee or limit of a role" {
            weight: Number "Its weight among its siblings, from 0.001 to 1000000",
            guarantee: Text "What it can always get, such as `cpus:2;mem:4GiB`; empty for none",
            limit: Text "The most that it may consume, such as `cpus:8;gpus:0`; empty for none",
            lend: Boolean "Whether other roles may use the idle part of its guarantee",
            reset: Boolean "Return omitted settings to their defaults instead of keeping them",
            force: Boolean "Accept guarantees beyond the cluster's resources, and a limit below current consumption",
        } => |given| {
            roles: vec![pb::RoleChange {
                role: given.need("role")?, weight: given.number("weight")?, guarantee: given.quota("guarantee")?,
                limit: given.quota("limit")?, lend: given.get("lend"), reset: given.or_default("reset"),
            }],
            force: given.or_default("force"),
        }

        SetSetting(SetSettingRequest, SetSettingResponse) = set_setting: ChangeMasters, Write, V0_5, "change a setting";
        "/api/v1/settings" "setSetting" "Change a cluster-wide setting" {
            name: Text "Such as `network-pool`. Required",
            value: Text "Its new value, or `default`. Required",
        } => |given| { name: given.need("name")?, value: given.need("value")?, is_import: false, }

        CreateNetwork(CreateNetworkRequest, CreateNetworkResponse) = create_network:
            ChangeNetworks, Write, V0_4, "create a network";
        "/api/v1/networks" "createNetwork" "Create a named network" {
            name: Text "A DNS label. Required",
            roles: Text "The roles whose tasks may join, separated by commas; `*` for all. Required",
            subnet: Text "Its addresses, such as 10.64.0.0/16 [default: the next free /18 of the masters' pool]",
            block: Integer "The prefix length of the blocks that agents lease [default: 26]",
            internal: Boolean "Let its tasks reach nothing outside named networks",
            cni_config: Text "Use the agents' CNI configuration with this name instead of the overlay",
        } => |given| {
            name: given.need("name")?,
            roles: given.need::<String>("roles")?.split(',').map(|role| role.trim().to_owned()).collect(),
            subnet: given.or_default("subnet"), block: given.or_default::<u64>("block").try_into().unwrap_or(u32::MAX),
            internal: given.or_default("internal"), cni_config: given.or_default("cni_config"),
        }

        RemoveNetwork(RemoveNetworkRequest, RemoveNetworkResponse) = remove_network:
            ChangeNetworks, Write, V0_4, "remove a network";
        "/api/v1/networks/{network}/remove" "removeNetwork" "Remove a network that has no tasks" {
        } => |given| { name: given.need("network")?, }

        AllowNetwork(AllowNetworkRequest, AllowNetworkResponse) = allow_network:
            ChangeNetworks, Write, V0_4, "add a rule to a network";
        "/api/v1/networks/{network}/allow" "allowNetwork" "Let another network, or the nodes, connect to a network" {
            from: Text "`nodes` or `network:NAME`. Required",
            ports: Text "Such as `80,8000-8100/tcp,53/udp` [default: all traffic]",
        } => |given| { name: given.need("network")?, from: given.need("from")?, ports: given.or_default("ports"), }

        DenyNetwork(DenyNetworkRequest, DenyNetworkResponse) = deny_network:
            ChangeNetworks, Write, V0_4, "remove a rule of a network";
        "/api/v1/networks/{network}/deny" "denyNetwork" "Remove rules of a network" {
            from: Text "`nodes` or `network:NAME`. Required",
            ports: Text "As in the rules [default: all rules with this source]",
        } => |given| { name: given.need("network")?, from: given.need("from")?, ports: given.or_default("ports"), }

        RotateNetworkKeys(RotateNetworkKeysRequest, RotateNetworkKeysResponse) = rotate_network_keys:
            ChangeMasters, Write, V0_6, "rotate the keys of named networks";
        "/api/v1/network-keys/rotate" "rotateNetworkKeys" "Start to replace the keys that encrypt named networks" {
        } => |_given| {}

        CreateVolume(CreateVolumeRequest, CreateVolumeResponse) = create_volume:
            ChangeVolumes, Write, V0_3, "create a volume";
        "/api/v1/volumes" "createVolume" "Create a persistent volume" {
            name: Text "ROLE/NAME. Required",
            size_bytes: Integer "Its size, at least 1 MiB. Required",
            agent: Agent "The agent's ID or host name [default: the one with the most free disk space]",
            disk: Text "An extra disk of the agent, or empty for the disk of its work directory [default: any]",
            shared: Boolean "Let several tasks use it at once",
            labels: Labels "Its labels",
        } => |given| {
            name: given.need("name")?, size_bytes: given.need("size_bytes")?, agent_id: given.or_default("agent"),
            disk: given.get("disk"), shared: given.or_default("shared"), labels: given.or_default("labels"),
            restore: false,
        }

        GrowVolume(GrowVolumeRequest, GrowVolumeResponse) = grow_volume: ChangeVolumes, Write, V0_3, "grow a volume";
        "/api/v1/volumes/{volume}/grow" "growVolume" "Increase the size of a volume" {
            size_bytes: Integer "Its new size. Required",
        } => |given| { name: given.need("volume")?, size_bytes: given.need("size_bytes")?, }

        AdoptVolume(AdoptVolumeRequest, AdoptVolumeResponse) = adopt_volume: ChangeVolumes, Write, V0_3, "adopt a volume";
        "/api/v1/volumes/{volume}/adopt" "adoptVolume" "Make an unclaimed volume usable" {
            agent: Agent "Its agent, if several have a volume with this name",
        } => |given| { name: given.need("volume")?, agent_id: given.or_default("agent"), }

        MoveVolume(MoveVolumeRequest, MoveVolumeResponse) = move_volume: ChangeVolumes, Write, V0_5, "move a volume";
        "/api/v1/volumes/{volume}/stay" "cancelVolumeMove" "Cancel the move of a volume to another agent" {
        } => |given| { name: given.need("volume")?, step: Some(crate::to_proto::move_step(&MoveStep::Cancel(None))), }

        DestroyVolume(DestroyVolumeRequest, DestroyVolumeResponse) = destroy_volume:
            ChangeVolumes, Write, V0_3, "destroy a volume";
        "/api/v1/volumes/{volume}/destroy" "destroyVolume" "Delete a volume and all its data" {
            agent: Agent "Its agent, if several have a volume with this name",
        } => |given| { name: given.need("volume")?, agent_id: given.or_default("agent"), }

        AddReservation(AddReservationRequest, AddReservationResponse) = add_reservation:
            ChangeVolumes, Write, V0_3, "add a reservation";
        "/api/v1/agents/{agent}/reserve" "addReservation" "Reserve free resources of an agent for a role" {
            role: Text "The role. Required",
            resources: Text "The amounts, such as `cpus:2;mem:4GiB`. Required",
            labels: Labels "Its labels. A reservation with labels is used only by tasks that name them",
        } => |given| {
            agent_id: given.need("agent")?, role: given.need("role")?, labels: given.or_default("labels"),
            resources: given.resources("resources")?,
        }

        RemoveReservation(RemoveReservationRequest, RemoveReservationResponse) = remove_reservation:
            ChangeVolumes, Write, V0_3, "remove a reservation";
        "/api/v1/agents/{agent}/unreserve" "removeReservation" "Unreserve a dynamic reservation, or part of it" {
            role: Text "The role. Required",
            resources: Text "The amounts, such as `cpus:2;mem:4GiB` [default: all]",
            labels: Labels "Exactly the labels of the reservation",
        } => |given| {
            agent_id: given.need("agent")?, role: given.need("role")?, labels: given.or_default("labels"),
            resources: given.resources("resources")?,
        }
    }
}
