use proffer_mesos_wire::{Media, v1};
use proffer_types::command::Operation;
use proffer_types::container::UserNamespace;
use proffer_types::record::TaskSpec;
use proffer_types::{AgentInfo, AttributeValue, CellTag, Epoch, OfferId, Role, features};
use proffer_wire::scheduler::v1::{self as native, operation::Operation as Native};

use super::task::{self, Context};
use super::{BadField, ids, operation, resources, seconds_to_ms};

const CPUS: &str = r#""resources":[{"name":"cpus","type":"SCALAR","scalar":{"value":0.1}}]"#;

fn isolated() -> AgentInfo {
    AgentInfo { features: [features::CONTAINMENT.to_owned()].into(), ..AgentInfo::default() }
}

fn task_info(fields: &str) -> v1::TaskInfo {
    Media::Json
        .decode(format!(r#"{{"name":"t","task_id":{{"value":"t"}},{CPUS},{fields}}}"#).as_bytes())
        .unwrap()
}

/// The spec for a task of a framework whose user is root.
fn spec_on(agent: &AgentInfo, task: &v1::TaskInfo) -> Result<TaskSpec, BadField> {
    let framework = v1::FrameworkInfo { user: "root".into(), ..Default::default() };
    let (spec, task) = Context {
        framework: &framework,
        role: &Role::star(),
        agent,
        agent_id: "a",
        level: proffer_types::level::KNOWN,
    }
    .task(task, None)?;
    match operation::validate(Native::Launch(native::Launch { spec: Some(spec), tasks: vec![task] }))? {
        Operation::Launch(launch) => Ok(TaskSpec::clone(&launch.spec)),
        other => panic!("{other:?}"),
    }
}

fn spec(fields: &str) -> Result<TaskSpec, BadField> {
    spec_on(&isolated(), &task_info(fields))
}

#[test]
fn what_was_offered_always_fits() {
    for bytes in (0..10_000_u64).map(|n| n * 7_919_104_729 % (1 << 42)) {
        let shown = resources::scalar_to_mesos("mem", bytes);
        let asked = resources::scalar_from_mesos("mem", shown).unwrap();
        assert!(asked <= bytes && bytes - asked < 1_100, "{bytes} {shown} {asked}");
    }
    assert_eq!(resources::scalar_from_mesos("cpus", 0.1 + 0.2), Some(300));
    assert_eq!(
        [-1.0, f64::NAN, f64::INFINITY].map(|value| resources::scalar_from_mesos("cpus", value)),
        [None; 3]
    );
    assert_eq!([0.0, 0.0001, 1.1, -1.0, f64::NAN].map(seconds_to_ms), [0, 1, 1_100, 0, 0]);
}

#[test]
fn offer_ids_of_other_clusters_are_unknown() {
    let id = OfferId { epoch: Epoch { generation: 1, term: 26 }, n: 255 };
    assert_eq!(ids::offer(&id.text(CellTag(7)), CellTag(7)), Some(id));
    assert_eq!(ids::offer(&id.text(CellTag(7)), CellTag(8)), None);
}

#[test]
fn root_is_never_root_on_the_node() {
    let task = task_info(r#""command":{"value":"id"}"#);
    let private = spec_on(&isolated(), &task).unwrap();
    assert_eq!((private.user.as_str(), private.container.users), ("root", UserNamespace::Private));
    let mut plain = AgentInfo::default();
    assert_eq!(spec_on(&plain, &task).unwrap().user, "");
    plain.attributes.insert("mesos_root_user".into(), AttributeValue::Text("batch".into()));
    assert_eq!(spec_on(&plain, &task).unwrap().user, "batch");
}

#[test]
fn commands_follow_their_containerizer() {
    let docker = r#""container":{"type":"DOCKER","docker":{"image":"redis"}}"#;
    let mesos =
        r#""container":{"type":"MESOS","mesos":{"image":{"type":"DOCKER","docker":{"name":"redis"}}}}"#;
    for (container, command, argv, no_entrypoint) in [
        (docker, r#"{"value":"a b"}"#, &["/bin/sh", "-c", "a b"][..], true),
        (docker, r#"{"shell":false,"value":"a","arguments":["b"]}"#, &["a", "b"], true),
        (mesos, r#"{"shell":false,"value":"a","arguments":["argv0","b"]}"#, &["a", "b"], true),
        (mesos, r#"{"shell":false,"arguments":["b"]}"#, &["b"], false),
    ] {
        let spec = spec(&format!(r#"{container},"command":{command}"#)).unwrap();
        assert_eq!(spec.argv, argv);
        assert_eq!(spec.container.no_entrypoint, no_entrypoint, "{command}");
    }
}

#[test]
fn refusals_name_the_mesos_field() {
    for (fields, path) in [
        (
            r#""container":{"type":"DOCKER","docker":{"image":"a","volume_driver":"nfs"}}"#,
            "container.docker.volume_driver",
        ),
        (
            r#""container":{"type":"DOCKER","docker":{"image":"a","parameters":[{"key":"cap-add","value":"MKNOD"}]}}"#,
            "container.docker.parameters",
        ),
        (r#""container":{"type":"DOCKER","docker":{"image":"UPPER"}}"#, "container.image"),
        (r#""container":{"type":"MESOS","network_infos":{"name":"Not_A_Name"}}"#, "container.network_infos"),
        (
            r#""container":{"type":"MESOS","rlimit_info":{"rlimits":{"type":"RLMT_NICE"}}}"#,
            "container.rlimit_info",
        ),
        (r#""command":{"uris":{"value":"http://a/b","output_file":"../c"}}"#, "command.uris"),
        (r#""command":{"environment":{"variables":{"name":"A","type":"SECRET"}}}"#, "command.environment"),
        (r#""health_check":{"type":"TCP","tcp":{"port":0}}"#, "health_check"),
        (r#""limits":{"cpus":{"value":0.01}}"#, "limits"),
        (r#""executor":{"executor_id":{"value":"e"}}"#, "command"),
    ] {
        assert_eq!(
            spec(&format!(r#""command":{{"value":"true"}},{fields}"#)).unwrap_err().path,
            path,
            "{fields}"
        );
    }
}

#[test]
fn an_executor_needs_no_resources_and_its_tasks_have_room_for_data() {
    let mut task = task_info(r#""executor":{"executor_id":{"value":"e"},"command":{"value":"run"}}"#);
    task.data = Some(vec![7; 250 << 10]);
    let spec = spec_on(&isolated(), &task).unwrap();
    assert!(spec.has_mesos_executor() && spec.executor.unwrap().spec.resources.is_empty());
    let handover: v1::executor::Handover = Media::Protobuf.decode(&spec.data).unwrap();
    assert!(handover.task.data == task.data);
    task.data = Some(vec![7; 256 << 10]);
    assert_eq!(spec_on(&isolated(), &task).unwrap_err().path, "data");
}

/// Labels that would change a native framework's container, or make its spec invalid.
const SETTINGS: [(&str, &str); 11] = [
    ("proffer.cap-drop", ""),
    ("proffer.cap-add", "SYS_ADMIN"),
    ("proffer.devices", "/dev/fuse"),
    ("proffer.privileged", "true"),
    ("proffer.privileged", "perhaps"),
    ("proffer.pid", "host"),
    ("proffer.network", "other"),
    ("proffer.network.aliases", "db"),
    ("proffer.network.ports", "80"),
    ("proffer.network.publish", "true"),
    ("mesos.executor", "other"),
];

/// A container in a named network without capabilities, and with this Docker parameter.
fn confined(key: &str, value: &str) -> String {
    format!(
        r#""container":{{"type":"DOCKER","network_infos":[{{"name":"shop"}}],"docker":{{"image":"a","network":"USER",
        "parameters":[{{"key":"cap-drop","value":"ALL"}},{{"key":"{key}","value":"{value}"}}]}}}}"#
    )
}

fn in_executor(fields: &str) -> String {
    let memory = r#""resources":[{"name":"mem","type":"SCALAR","scalar":{"value":32}}]"#;
    format!(r#""executor":{{"executor_id":{{"value":"e"}},"command":{{"value":"e"}},{memory},{fields}}}"#)
}

#[test]
fn task_labels_change_nothing_and_read_back() {
    let container = confined("env", "A=b");
    for fields in [r#""command":{"value":"true"}"#, &container, &in_executor(&container)] {
        let plain = spec(fields).unwrap();
        assert_eq!(task::labels(&plain), None);
        for (key, value) in SETTINGS {
            let task = task_info(&format!(
                r#"{fields},"labels":{{"labels":[{{"key":"{key}","value":"{value}"}}]}}"#
            ));
            let mut labelled = spec_on(&isolated(), &task).unwrap();
            assert_eq!(task::labels(&labelled), task.labels);
            // Both hold a copy of what the framework sent.
            labelled.labels.remove("mesos.task");
            labelled.data.clone_from(&plain.data);
            assert_eq!(labelled, plain, "{key}");
        }
    }
}

#[test]
fn docker_labels_change_nothing() {
    let specs = |fields: String| (spec(&fields).unwrap(), spec(&in_executor(&fields)).unwrap().executor);
    for (key, value) in SETTINGS {
        assert_eq!(specs(confined("label", &format!("{key}={value}"))), specs(confined("user", "")), "{key}");
    }
}

#[test]
fn no_combination_of_labels_and_variables_changes_a_container() {
    let variables =
        [("PROFFER_IP", "10.6.6.6"), ("PROFFER_NETWORK_ID", "6"), ("PROFFER_CNI_CONFIG", "other")];
    let settings = |task: &v1::TaskInfo| {
        let spec = spec_on(&isolated(), task).unwrap();
        (spec.container, spec.membership, spec.host_access, spec.user, spec.needs)
    };
    for plain in
        [&confined("env", "A=b"), r#""container":{"type":"DOCKER","docker":{"image":"a"}}"#].map(task_info)
    {
        for seed in 0..300_u64 {
            let (mut task, mut bits) = (plain.clone(), seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32);
            for (key, value) in SETTINGS.into_iter().chain(variables) {
                let parameters = &mut task.container.as_mut().unwrap().docker.as_mut().unwrap().parameters;
                match ["label", "env", "task", "none"][bits as usize % 4] {
                    "none" => {}
                    "task" => task
                        .labels
                        .get_or_insert_default()
                        .labels
                        .push(v1::Label { key: key.into(), value: Some(value.into()) }),
                    parameter => parameters
                        .push(v1::Parameter { key: parameter.into(), value: format!("{key}={value}") }),
                }
                bits /= 4;
            }
            assert_eq!(settings(&task), settings(&plain), "seed {seed}");
        }
    }
}

#[test]
fn labels_and_discovery_are_kept_as_given() {
    let labels =
        r#""labels":{"labels":[{"key":"a","value":"1"},{"key":"a"},{"key":"mesos.task","value":"x"}]}"#;
    let task = task_info(&format!(
        r#""command":{{"value":"true"}},{labels},"discovery":{{"visibility":"CLUSTER"}}"#
    ));
    let spec = spec_on(&isolated(), &task).unwrap();
    assert_eq!((task::labels(&spec), task::discovery(&spec)), (task.labels, task.discovery));
}

#[test]
fn bad_docker_parameters_name_the_remedy() {
    for (key, value, why) in [
        ("volume", "data:/data", "persistent volume"),
        ("volume", "/a:/b:rshared", "/HOST_PATH:/PATH"),
        ("memory-swap", "1m", "raise it"),
        ("group-add", "a:b", "a name or a number"),
        ("privileged", "true", "not supported"),
    ] {
        let refused = spec(&confined(key, value)).unwrap_err();
        assert!(refused.path == "container.docker.parameters" && refused.why.contains(why), "{refused}");
    }
}

#[test]
fn an_entrypoint_precedes_the_arguments_but_not_a_shell() {
    for (command, argv) in
        [(r#"{"shell":false,"arguments":["b"]}"#, "e b"), (r#"{"value":"a"}"#, "/bin/sh -c a")]
    {
        let spec = spec(&format!(r#"{},"command":{command}"#, confined("entrypoint", "e"))).unwrap();
        assert_eq!((spec.argv.join(" "), spec.container.no_entrypoint), (argv.into(), true));
    }
}

#[test]
fn linux_info_needs_the_permission_for_what_it_adds() {
    let linux = |fields: &str| {
        spec(&format!(
            r#""command":{{"value":"a"}},"container":{{"type":"MESOS","linux_info":{{{fields}}}}}"#
        ))
    };
    let set = |field: &str| format!(r#""{field}":{{"capabilities":["CHOWN","NET_RAW"]}}"#);
    for (fields, flags, privileged) in [
        (set("effective_capabilities"), "--cap-add CHOWN --cap-add NET_RAW --cap-drop ALL", true),
        (set("bounding_capabilities"), "--cap-add CHOWN --cap-drop ALL", false),
        (r#""capability_info":{}"#.into(), "--cap-drop ALL", false),
        (r#""share_pid_namespace":true"#.into(), "--pid host", true),
    ] {
        let spec = linux(&fields).unwrap();
        let run_as = proffer_types::access::RunAs::of(&spec, "");
        assert_eq!((spec.host_access.flags(), run_as.privileged), (flags.into(), privileged));
    }
    let unbounded = linux(&format!(r#"{},"bounding_capabilities":{{}}"#, set("capability_info")));
    assert_eq!(unbounded.unwrap_err().path, "container.linux_info");
    let container = linux(r#""seccomp":{"unconfined":true},"shm_size":2"#).unwrap().container;
    assert_eq!((container.seccomp.profile.as_str(), container.shm_bytes), ("unconfined", 2 << 20));
}
