//! What users send: everything wrong is named by its path, nothing wrong gets through, and what is right comes back.

use std::sync::Arc;

use proffer_types::call::{AcceptCallPart, Call, ConnectionId};
use proffer_types::command::{CallId, Launch, Member, Operation};
use proffer_types::container::{
    Burst, Check, Container, ContainerPort, Download, File, HealthCheck, Io, IoLimit, Network, Probe,
    ProbePort, Rlimit, RlimitValue, Seccomp, SecretFile, UserNamespace, Volume, VolumeSource,
};
use proffer_types::event::AgentOrder;
use proffer_types::record::{ExecutorSpec, TaskSpec};
use proffer_types::{
    Epoch, ExecutorId, FrameworkId, FrameworkInfo, OfferId, Ranges, RequestId, Resources, Role, SessionId,
    TaskId, TaskLaunch,
};
use proffer_wire::common::v1 as common;
use proffer_wire::scheduler::v1 as pb;
use proffer_wire::{Malformed, from_proto, to_proto};

pub(crate) fn spec() -> TaskSpec {
    TaskSpec {
        argv: vec!["sleep".into(), "1".into()],
        env: [("A".to_owned(), "b=c".to_owned())].into(),
        resources: Resources::parse("cpus:0.5;mem:32MiB;ports:[31000-31001];licence:2;zones:{a,b}").unwrap(),
        kill_grace_ms: 7_000,
        ..TaskSpec::default()
    }
}

/// One that uses every field.
fn whole_spec() -> TaskSpec {
    let check = |probe| Check { probe, delay_ms: 0, interval_ms: 100, timeout_ms: 200 };
    let http = Probe::Http { port: ProbePort::Index(1), path: "/ok".into() };
    let rlimit = RlimitValue { soft: 10, hard: Some(20) };
    TaskSpec {
        discovery: proffer_types::discovery::Discovery {
            names: vec!["web".into()],
            ports: vec![Default::default()],
        },
        container: Container {
            working_directory: "/tmp".into(),
            hostname: "box-1".into(),
            terminal: true,
            seccomp: Seccomp { profile: "strict".into(), also: "{}".into() },
            users: UserNamespace::Private,
            rlimits: [(Rlimit::Nofile, rlimit), (Rlimit::Core, RlimitValue { soft: u64::MAX, hard: None })]
                .into(),
            cpuset: Ranges::new("cpuset", [(0, 1)]).unwrap(),
            io: Io {
                weight: 500,
                limits: [("8:0".to_owned(), IoLimit { read_ops: 7, ..IoLimit::default() })].into(),
            },
            hugetlb: [(2 << 20, 0)].into(),
            image: "redis:7.2".into(),
            no_entrypoint: true,
            network: Network::Bridge,
            ports: vec![ContainerPort { port: 6379, udp: false }],
            stop_signal: 2,
            files: vec![File { path: "/etc/a".into(), content: vec![1], mode: 0o600, owner: Some((1, 2)) }],
            secrets: vec![SecretFile {
                role: Role::new("eng").unwrap(),
                name: "db".into(),
                file: "password".into(),
            }],
            downloads: vec![Download {
                url: "https://example.org/a.tar.gz".into(),
                sha256: Some([7; 32]),
                path: "a".into(),
                unpack: true,
                executable: false,
            }],
            volumes: vec![
                Volume {
                    path: "/opt/spark".into(),
                    source: VolumeSource::Image("spark:4".into()),
                    writable: false,
                },
                Volume {
                    path: "/data".into(),
                    source: VolumeSource::Host("/srv/data".into()),
                    writable: true,
                },
                Volume { path: "/cache".into(), source: VolumeSource::Memory(1 << 20), writable: true },
            ],
            no_init: true,
            secret_env: vec![proffer_types::container::SecretVariable {
                role: Role::new("eng").unwrap(),
                name: "db".into(),
                variable: "PASSWORD".into(),
            }],
            shm_bytes: 1 << 20,
            dual_ports: [0].into(),
            pull_secret: Some(proffer_types::container::PullSecret {
                role: Role::new("eng").unwrap(),
                name: "registry".into(),
            }),
            group_network: true,
            group_volumes: vec![proffer_types::container::GroupVolume {
                name: "shared".into(),
                path: "in/sandbox".into(),
                writable: true,
            }],
            persistent: Vec::new(),
        },
        burst: Burst { cpus_milli: Some(0), memory_bytes: Some(64 << 20) },
        health: Some(HealthCheck { check: check(http), grace_ms: 5, failures: 1 }),
        readiness: Some(check(Probe::Command(vec!["true".into()]))),
        more_health: vec![HealthCheck {
            check: check(Probe::Codes { of: Box::new(Probe::Command(vec!["x".into()])), good: vec![0, 3] }),
            grace_ms: 0,
            failures: 2,
        }],
        report_checks: vec![check(Probe::Https { port: ProbePort::Number(443), path: "/".into() })],
        max_completion_ms: 60_000,
        needs: [
            "check_results",
            "checks",
            "containment",
            "downloads",
            "dual_ports",
            "group_network",
            "group_volumes",
            "https_checks",
            "images",
            "max_completion",
            "more_checks",
            "no_init",
            "pull_secret",
            "secret_env",
            "shm_size",
            "volumes",
        ]
        .map(str::to_owned)
        .into(),
        ..spec()
    }
}

pub(crate) fn offer(n: u64) -> OfferId {
    OfferId { epoch: Epoch { generation: 0, term: 3 }, n }
}

fn call_id() -> CallId {
    CallId { framework: FrameworkId(7), session: SessionId(8), seq: 5, done_below: 4, content: 0 }
}

fn task(name: &str) -> TaskLaunch {
    TaskLaunch {
        task_id: TaskId::new(name).unwrap(),
        name: "n".into(),
        env: Default::default(),
        array: Some((1, 2)),
    }
}

fn accept() -> pb::AcceptRequest {
    let launch = Launch { spec: Arc::new(spec()), tasks: vec![Ok(task("a")), Ok(task("b"))] };
    let operations = vec![Operation::Launch(launch)];
    let part = AcceptCallPart { offers: vec![offer(1), offer(2)], operations };
    to_proto::accept(&call_id(), false, &[part], None)
}

/// The spec of an Accept's only operation.
fn only(call: Call) -> Arc<TaskSpec> {
    match call {
        Call::Accept { parts, .. } => parts[0].operations[0].tasks().next().expect("a task").0.clone(),
        other => panic!("{other:?}"),
    }
}

fn alone(spec: Arc<TaskSpec>) -> pb::AcceptRequest {
    let operations = vec![Operation::Launch(Launch { spec, tasks: vec![Ok(task("a"))] })];
    let part = AcceptCallPart { offers: vec![offer(1)], operations };
    to_proto::accept(&call_id(), false, &[part], None)
}

fn group(specs: impl IntoIterator<Item = TaskSpec>) -> pb::AcceptRequest {
    let member = |(i, spec)| Member { spec: Arc::new(spec), task: Ok(task(&format!("t{i}"))) };
    let members = specs.into_iter().enumerate().map(member).collect();
    let part = AcceptCallPart { offers: vec![offer(1)], operations: vec![Operation::LaunchGroup(members)] };
    to_proto::accept(&call_id(), false, &[part], None)
}

fn launch(request: &mut pb::AcceptRequest) -> &mut pb::Launch {
    match request.parts[0].operations[0].operation.as_mut() {
        Some(pb::operation::Operation::Launch(launch)) => launch,
        _ => panic!("the request has a launch"),
    }
}

fn spec_of(request: &mut pb::AcceptRequest) -> &mut common::TaskSpec {
    launch(request).spec.as_mut().expect("the launch has a spec")
}

#[test]
fn a_valid_accept_is_what_was_meant() {
    let Ok(Call::Accept { call, atomic, parts, filter_ms }) = from_proto::accept(accept()) else {
        panic!("refused")
    };
    assert_eq!(CallId { content: 0, ..call }, call_id());
    assert_ne!(call.content, 0);
    assert_eq!((atomic, filter_ms), (false, 5_000));
    assert_eq!(parts[0].offers, [offer(1), offer(2)]);
    let launch = Launch { spec: Arc::new(spec()), tasks: vec![Ok(task("a")), Ok(task("b"))] };
    assert_eq!(parts[0].operations, [Operation::Launch(launch)]);
}

#[test]
fn a_group_is_what_was_meant() {
    let longer = TaskSpec { kill_grace_ms: 9, ..spec() };
    let request = group([spec(), longer.clone()]);
    let Ok(Call::Accept { parts, .. }) = from_proto::accept(request) else { panic!("refused") };
    let members = [(spec(), "t0"), (longer, "t1")]
        .map(|(spec, name)| Member { spec: Arc::new(spec), task: Ok(task(name)) });
    assert_eq!(parts[0].operations, [Operation::LaunchGroup(members.into())]);
    let shape = to_proto::shape(&parts);
    assert_eq!(shape, [vec![2]]);
}

#[test]
fn what_a_group_may_not_be() {
    let refused = |request| from_proto::accept(request).expect_err("refused").to_string();
    assert!(refused(group([])).contains("launch_group.members: must be 1 to 64"), "{}", refused(group([])));
    assert!(refused(group(vec![spec(); 65])).contains("got 65"));
    let large = TaskSpec { labels: [("l".to_owned(), "x".repeat(60_000))].into(), ..spec() };
    assert!(refused(group(vec![large; 9])).contains("the limit is 524288"));
    let executor = Some(ExecutorSpec { id: ExecutorId::new("ex").unwrap(), spec: Arc::new(spec()) });
    let run = TaskSpec { argv: Vec::new(), executor, ..spec() };
    assert!(
        refused(group([spec(), run])).contains("members[1].spec.executor: must equal that of members[0]")
    );
    let mut without = group([spec(), spec()]);
    match without.parts[0].operations[0].operation.as_mut() {
        Some(pb::operation::Operation::LaunchGroup(group)) => {
            group.members[0].task = None;
            group.members[1].spec.as_mut().unwrap().argv.clear();
        }
        _ => panic!("the request has a group"),
    }
    let text = refused(without);
    assert!(text.contains("members[0].task: must be given"), "{text}");
}

#[test]
fn every_field_of_a_spec_arrives() {
    let whole = Arc::new(whole_spec());
    let executed = Arc::new(TaskSpec {
        argv: Vec::new(),
        executor: Some(ExecutorSpec { id: ExecutorId::new("ex").unwrap(), spec: whole.clone() }),
        data: b"do this".to_vec(),
        needs: vec!["executor".into()],
        ..spec()
    });
    for spec in [whole, executed] {
        assert_eq!(only(from_proto::accept(alone(spec.clone())).unwrap()), spec);
    }
}

/// What is wrong with a spec, as the caller reads it.
#[test]
fn what_a_container_and_its_checks_may_not_be() {
    let refused = |change: &dyn Fn(&mut TaskSpec)| {
        let mut spec = whole_spec();
        change(&mut spec);
        match from_proto::accept(alone(Arc::new(spec))) {
            Err(error) => error.to_string(),
            Ok(_) => String::new(),
        }
    };
    let health =
        |probe: Probe| move |spec: &mut TaskSpec| spec.health.as_mut().unwrap().check.probe = probe.clone();
    let executor = ExecutorSpec { id: ExecutorId::new("ex").unwrap(), spec: Arc::new(spec()) };
    type Row<'a> = (&'a dyn Fn(&mut TaskSpec), &'a str);
    let rows: &[Row<'_>] = &[
        (&|spec| spec.container.hostname = "a b".into(), "hostname: must be"),
        (&|spec| spec.container.seccomp.profile = "../x".into(), "seccomp.profile: contains"),
        (&|spec| spec.container.working_directory = "a\0".into(), "working_directory: contains a NUL"),
        (
            &|spec| {
                spec.container.rlimits.insert(Rlimit::Nofile, RlimitValue { soft: 9, hard: Some(8) });
            },
            "nofile: soft is above hard",
        ),
        (&|spec| spec.container.io.weight = 10_001, "io.weight: must be"),
        (
            &|spec| {
                spec.container.io.limits.insert("sda".into(), IoLimit::default());
            },
            "is not MAJOR:MINOR",
        ),
        (
            &|spec| {
                spec.container.hugetlb.insert(3, 0);
            },
            "3 is not the size of a page",
        ),
        (&|spec| spec.burst.cpus_milli = Some(499), "burst.cpus: is less than the task holds"),
        (&|spec| spec.burst.memory_bytes = Some(1), "burst.mem: is less than the task holds"),
        (&health(Probe::Command(Vec::new())), "command.argv: must begin with a program"),
        (&health(Probe::Tcp { port: ProbePort::Number(0) }), "number: must be 1 to 65535"),
        (
            &health(Probe::Tcp { port: ProbePort::Index(2) }),
            "the port index is 2, but the task holds 2 ports",
        ),
        (
            &health(Probe::Http { port: ProbePort::Number(80), path: "/a b".into() }),
            "has a space, a control character",
        ),
        (&|spec| spec.readiness.as_mut().unwrap().interval_ms = 99, "interval_ms: must be 100 to"),
        (
            &|spec| spec.report_checks = vec![spec.report_checks[0].clone(); 5],
            "report_checks: are more than 4",
        ),
        (&|spec| spec.container.ports[0].udp = true, "both as `udp` and as `tcp_and_udp`"),
        (&|spec| spec.container.group_volumes[0].path = "./".into(), "group_volumes[0].path: must be"),
        (&|spec| spec.container.group_volumes[0].path = "/data".into(), "where something else is mounted"),
        (&|spec| spec.container.group_volumes[0].name = "..".into(), "group_volumes[0].name"),
        (&|spec| spec.container.secrets[0].file = "a/../../b".into(), "secrets[0].file: must be the path"),
        (&|spec| spec.container.secrets[0].file = "/proc/1/environ".into(), "are reserved"),
        (
            &health(Probe::Codes { of: Box::new(Probe::Tcp { port: ProbePort::Number(1) }), good: vec![0] }),
            "good_codes: only `command` and `http` have codes",
        ),
        (
            &health(Probe::Codes { of: Box::new(Probe::Command(vec!["a".into()])), good: vec![256] }),
            "good_codes: must be at most 64, each at most 255",
        ),
        (
            &|spec| spec.more_health = vec![spec.health.clone().unwrap(); 16],
            "more_health_checks: are more than 16 in all",
        ),
        (&|spec| spec.container.downloads[0].url = "file:///etc/passwd".into(), "url: must begin with"),
        (&|spec| spec.container.downloads[0].path = "../a".into(), "path: must be in the sandbox"),
        (&|spec| spec.container.downloads[0].path = "/a".into(), "path: must be in the sandbox"),
        (&|spec| spec.container.downloads[0].executable = true, "executable: an archive's files"),
        (&|spec| spec.container.volumes[0].writable = true, "writable: the files of an image cannot"),
        (&|spec| spec.container.volumes[0].path = "/".into(), "path: must be an absolute path"),
        (&|spec| spec.container.volumes[1].path = "/opt/spark".into(), "path: is given twice"),
        (
            &|spec| spec.container.volumes[1].source = VolumeSource::Host("/srv/../etc".into()),
            "host_path: must be an absolute path",
        ),
        (
            &|spec| spec.container.volumes[2].source = VolumeSource::Memory(0),
            "memory_bytes: must be at least 1",
        ),
        (&|spec| spec.max_completion_ms = u64::MAX, "max_completion_ms: must be 0 to"),
        (&|spec| spec.data = b"x".to_vec(), "data: is only for a task with an executor"),
        (
            &|spec| spec.executor = Some(executor.clone()),
            "argv: must not be given for a task with an executor",
        ),
    ];
    for (change, expected) in rows {
        let said = refused(change);
        assert!(said.contains(expected), "expected {expected:?}, not {said:?}");
    }
}

/// An agent reads its checkpoint as it reads orders.
#[test]
fn what_a_mount_hides_is_refused_but_stays_readable() {
    let base = whole_spec().container;
    let volume = |path: &str| Volume { path: path.into(), source: VolumeSource::Memory(1), writable: true };
    let cases = [
        (vec![volume("/a/")], "/a//b", "files[0].path: would be hidden by what is mounted at \"/a/\""),
        (vec![], "/run/secrets/b", "files[0].path: would be hidden by what is mounted at \"/run/secrets\""),
        (vec![volume("/a"), volume("/a/")], "/ab", "volumes[0].path: is where something else is mounted"),
        (vec![volume("/run/secrets")], "/b", "volumes[0].path: is where something else is mounted"),
    ];
    for (volumes, path, expected) in cases {
        let files = vec![File { path: path.into(), ..base.files[0].clone() }];
        let spec =
            Arc::new(TaskSpec { container: Container { volumes, files, ..base.clone() }, ..whole_spec() });
        let said = from_proto::accept(alone(spec.clone())).expect_err("refused").to_string();
        assert!(said.contains(expected), "expected {expected:?}, not {said:?}");
        let order = AgentOrder::Launch(Box::new(crate::streams::order(spec)));
        from_proto::master_message(to_proto::master_message(Epoch::default(), to_proto::agent_order(&order)))
            .expect("readable");
    }
}

#[test]
fn a_repetition_has_the_same_content_and_another_call_has_not() {
    let content = |request| match from_proto::accept(request) {
        Ok(Call::Accept { call, .. }) => call.content,
        other => panic!("{other:?}"),
    };
    let mut again = accept();
    again.call.as_mut().unwrap().done_below = 5;
    assert_eq!(content(accept()), content(again));
    let mut other = accept();
    launch(&mut other).tasks[1].task_id = "c".into();
    assert_ne!(content(accept()), content(other));
}

/// Each row spoils a valid Accept; the violation must be found at exactly this path.
#[test]
fn every_invalid_field_is_named() {
    type Spoil = fn(&mut pb::AcceptRequest);
    let rows: &[(&str, Spoil)] = &[
        ("call", |r| r.call = None),
        ("call.framework_id", |r| r.call.as_mut().unwrap().framework_id = 0),
        ("call.session", |r| r.call.as_mut().unwrap().session = 0),
        ("call.done_below", |r| r.call.as_mut().unwrap().done_below = 6),
        ("filter_ms", |r| r.filter_ms = Some(365 * 24 * 3_600_000 + 1)),
        ("parts", |r| r.parts.clear()),
        ("parts[0].offer_ids", |r| r.parts[0].offer_ids.clear()),
        ("parts[0].offer_ids[1]", |r| r.parts[0].offer_ids[1] = r.parts[0].offer_ids[0]),
        ("parts[0].offer_ids[0].epoch", |r| r.parts[0].offer_ids[0].epoch = None),
        ("parts[0].offer_ids[0].epoch.generation", |r| {
            r.parts[0].offer_ids[0].epoch = Some(common::Epoch { generation: 65_536, term: 1 })
        }),
        ("parts[0].operations[0].launch.spec", |r| launch(r).spec = None),
        ("parts[0].operations[0].launch.spec", |r| {
            spec_of(r).labels.insert("x".into(), "y".repeat(64 << 10));
        }),
        ("parts[0].operations[0].launch.spec", |r| spec_of(r).argv = vec!["x".into(); 20_000]),
        ("parts[0].operations[0].launch.tasks", |r| launch(r).tasks.clear()),
        ("parts[0].operations[0].launch.tasks[1].task_id", |r| launch(r).tasks[1].task_id = String::new()),
        ("parts[0].operations[0].launch.tasks[1].task_id", |r| launch(r).tasks[1].task_id = "a/b".into()),
        ("parts[0].operations[0].launch.tasks[1].task_id", |r| launch(r).tasks[1].task_id = "x".repeat(256)),
        ("parts[0].operations[0].launch.tasks[1].task_id", |r| launch(r).tasks[1].task_id = "a\u{7}".into()),
        ("parts[0].operations[0].launch.tasks[1].task_id", |r| launch(r).tasks[1].task_id = "..".into()),
        ("parts[0].operations[0].launch.tasks[0].name", |r| launch(r).tasks[0].name = "a\nb".into()),
        ("parts[0].operations[0].launch.tasks[0].env", |r| {
            launch(r).tasks[0].env.insert("X".into(), "y".repeat(16 << 10));
        }),
        ("parts[0].operations[0].launch.tasks[0].array_index", |r| launch(r).tasks[0].array_index = 3),
        ("parts[0].operations[0].launch.tasks[0].array_index", |r| launch(r).tasks[0].array_index = 0),
        ("parts[0].operations[0].launch.spec.argv", |r| spec_of(r).argv.clear()),
        ("parts[0].operations[0].launch.spec.argv", |r| spec_of(r).argv[0].clear()),
        ("parts[0].operations[0].launch.spec.argv[1]", |r| spec_of(r).argv[1] = "a\0b".into()),
        ("parts[0].operations[0].launch.spec.env[\"\"]", |r| {
            drop(spec_of(r).env.insert("".into(), "x".into()))
        }),
        ("parts[0].operations[0].launch.spec.env[\"A=B\"]", |r| {
            drop(spec_of(r).env.insert("A=B".into(), "x".into()))
        }),
        ("parts[0].operations[0].launch.spec.env[\"A\"]", |r| {
            drop(spec_of(r).env.insert("A".into(), "\0".into()))
        }),
        ("parts[0].operations[0].launch.spec.user", |r| spec_of(r).user = "root/../x".into()),
        ("parts[0].operations[0].launch.spec.kill_grace_ms", |r| spec_of(r).kill_grace_ms = Some(u64::MAX)),
        ("parts[0].operations[0].launch.spec.pids_max", |r| spec_of(r).pids_max = Some(0)),
        ("parts[0].operations[0].launch.spec.needs[1]", |r| spec_of(r).needs = vec!["a".into(), "a".into()]),
        ("parts[0].operations[0].launch.spec.resources", |r| spec_of(r).resources.clear()),
        ("parts[0].operations[0].launch.spec.resources[0].kind", |r| spec_of(r).resources[0].kind.clear()),
        ("parts[0].operations[0].launch.spec.resources[0].kind", |r| {
            spec_of(r).resources[0].kind = "a b".into()
        }),
        ("parts[0].operations[0].launch.spec.resources[0]", |r| spec_of(r).resources[0].value = None),
        ("parts[0].operations[0].launch.spec.resources[0].amount", |r| {
            spec_of(r).resources[0].value = Some(common::resource::Value::Amount(0))
        }),
        ("parts[0].operations[0].launch.spec.resources[0].amount", |r| {
            spec_of(r).resources[0].value = Some(common::resource::Value::Amount(1 << 63))
        }),
        ("parts[0].operations[0].launch.spec.resources[0]", |r| {
            spec_of(r).resources[0].value = spec_of(r).resources[2].value.clone()
        }),
        ("parts[0].operations[0].launch.spec.resources[1]", |r| spec_of(r).resources[1].kind = "cpus".into()),
        ("parts[0].operations[0].launch.spec.resources[2].ranges.ranges[0]", |r| ports(r, 1, 65_536)),
        ("parts[0].operations[0].launch.spec.resources[2].ranges.ranges[0]", |r| ports(r, 2, 1)),
        ("parts[0].operations[0].launch.spec.resources[2].ranges", |r| {
            spec_of(r).resources[2].value = Some(common::resource::Value::Ranges(common::Ranges::default()))
        }),
        ("parts[0].operations[0].launch.spec.resources[2]", |r| {
            spec_of(r).resources[2].value = Some(common::resource::Value::Amount(5))
        }),
        ("parts[0].operations[0].launch.spec.health_check.check", |r| {
            spec_of(r).health_check = Some(common::HealthCheck::default())
        }),
        ("parts[0].operations[0].launch.spec.health_check.check", |r| {
            let check = Some(common::Check::default());
            spec_of(r).health_check = Some(common::HealthCheck { check, ..Default::default() })
        }),
        ("parts[0].operations[0].launch.spec.readiness_check", |r| {
            spec_of(r).readiness_check = Some(common::Check::default())
        }),
        ("parts[0].operations[0].launch.spec.readiness_check.http.port", |r| {
            ready_by(r, common::check::Probe::Http(common::HttpProbe::default()))
        }),
        ("parts[0].operations[0].launch.spec.readiness_check.tcp.port", |r| {
            let port = Some(common::ProbePort::default());
            ready_by(r, common::check::Probe::Tcp(common::TcpProbe { port }))
        }),
        ("parts[0].operations[0].launch.spec.readiness_check.grpc.port", |r| {
            ready_by(r, common::check::Probe::Grpc(common::GrpcProbe::default()))
        }),
        ("parts[0].operations[0].launch.spec.resources[0].attribution.reservation[1]", |r| {
            let reservation = vec!["eng".into(), "ops".into()];
            spec_of(r).resources[0].attribution =
                Some(common::Attribution { reservation, ..Default::default() })
        }),
    ];
    for (path, spoil) in rows {
        let mut request = accept();
        spoil(&mut request);
        match from_proto::accept(request) {
            Err(Malformed::Invalid { fields, .. }) => {
                assert_eq!(fields.iter().map(|f| f.path.as_str()).collect::<Vec<_>>(), [*path], "{fields:?}");
            }
            other => panic!("{path}: {other:?}"),
        }
    }
}

fn ready_by(request: &mut pb::AcceptRequest, probe: common::check::Probe) {
    spec_of(request).readiness_check = Some(common::Check { probe: Some(probe), ..Default::default() });
}

fn ports(request: &mut pb::AcceptRequest, first: u64, last: u64) {
    let ranges = common::Ranges { ranges: vec![common::Range { first, last }] };
    spec_of(request).resources[2].value = Some(common::resource::Value::Ranges(ranges));
}

#[test]
fn what_is_not_supported_is_named() {
    let mut request = accept();
    request.parts.push(request.parts[0].clone());
    request.parts[1].offer_ids = vec![to_proto::offer_id(offer(3))];
    request.parts[1].operations[0].operation = None;
    // A wrong field beside it does not hide it.
    launch(&mut request).tasks.clear();
    let Err(Malformed::Unsupported { path, .. }) = from_proto::accept(request) else { panic!("accepted") };
    assert_eq!(path, "parts[1].operations[0]");

    type Spoil = fn(&mut common::Attribution);
    let rows: [(&str, Spoil); 1] = [("disk", |a| {
        let kind = common::attribution::DiskKind::Mount.into();
        a.disk = Some(common::attribution::Disk { kind, id: "sdb".into() })
    })];
    for (field, spoil) in rows {
        let mut request = accept();
        spoil(spec_of(&mut request).resources[0].attribution.get_or_insert_default());
        let Err(Malformed::Unsupported { path, what }) = from_proto::accept(request) else {
            panic!("{field} accepted")
        };
        assert_eq!(path, format!("parts[0].operations[0].launch.spec.resources[0].attribution.{field}"));
        assert!(what.contains("not supported by this version"), "{what}");
    }
}

#[test]
fn too_many_tasks_are_refused_and_many_violations_counted() {
    let mut request = accept();
    let one = launch(&mut request).tasks[0].clone();
    launch(&mut request).tasks = vec![one.clone(); 10_001];
    let Err(Malformed::Invalid { fields, .. }) = from_proto::accept(request) else { panic!("accepted") };
    assert!(fields[0].reason.contains("10001") && fields[0].reason.contains("10000"), "{fields:?}");

    let mut request = accept();
    launch(&mut request).tasks = vec![common::TaskLaunch { task_id: "/".into(), ..one }; 10_000];
    let Err(Malformed::Invalid { fields, more }) = from_proto::accept(request) else { panic!("accepted") };
    assert_eq!((fields.len(), more), (20, 9_980));
}

#[test]
fn subscribe_is_checked() {
    let info = FrameworkInfo {
        name: "f".into(),
        roles: vec![Role::new("eng").unwrap(), Role::star()],
        failover_timeout_ms: 60_000,
        labels: [("a".to_owned(), "b".to_owned())].into(),
        ..Default::default()
    };
    let good = || {
        to_proto::subscribe(
            &info,
            Some(FrameworkId(3)),
            Some(SessionId(4)),
            RequestId(5),
            &[Role::new("eng").unwrap()],
            6,
        )
    };
    let Ok(Call::Subscribe { connection, framework, session, origin, info: parsed, suppressed, last_seq }) =
        from_proto::subscribe(good(), ConnectionId(9))
    else {
        panic!("refused")
    };
    assert_eq!((connection, framework, session), (ConnectionId(9), Some(FrameworkId(3)), Some(SessionId(4))));
    assert_eq!((origin, parsed, last_seq), (RequestId(5), info.clone(), 6));
    assert_eq!(suppressed, [Role::new("eng").unwrap()]);

    type Spoil = fn(&mut pb::SubscribeRequest);
    let rows: &[(&str, Spoil)] = &[
        ("info", |r| r.info = None),
        ("info.roles", |r| {
            r.info.as_mut().unwrap().roles.clear();
            r.suppressed_roles.clear();
        }),
        ("info.roles[1]", |r| r.info.as_mut().unwrap().roles[1] = "eng".into()),
        ("info.roles[1]", |r| r.info.as_mut().unwrap().roles[1] = "eng//x".into()),
        ("info.failover_timeout_ms", |r| r.info.as_mut().unwrap().failover_timeout_ms = u64::MAX),
        ("info.labels[\"\"]", |r| drop(r.info.as_mut().unwrap().labels.insert("".into(), "".into()))),
        ("origin", |r| r.origin = vec![1; 15].into()),
        ("origin", |r| r.origin = vec![0; 16].into()),
        ("session", |r| r.framework_id = None),
        ("suppressed_roles[0]", |r| r.suppressed_roles[0] = "other".into()),
    ];
    for (path, spoil) in rows {
        let mut request = good();
        spoil(&mut request);
        match from_proto::subscribe(request, ConnectionId(9)) {
            Err(Malformed::Invalid { fields, .. }) => assert_eq!(fields[0].path, *path, "{fields:?}"),
            other => panic!("{path}: {other:?}"),
        }
    }
}
