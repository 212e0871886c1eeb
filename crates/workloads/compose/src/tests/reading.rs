//! Scalars, variables and merging. The expected values are those of Docker Compose 5.5.1.

use serde_json::json;

use super::{Machine, Source, compose, web};

#[test]
fn variables_come_from_the_environment_and_then_from_dotenv() {
    let machine = compose(
        "services:\n  web:\n    image: nginx:${TAG:-1}\n    environment:\n      A: ${EMPTY:-d}\n      B: ${EMPTY-d}\n      \
         C: ${EMPTY:+a}${EMPTY+b}${UNSET+c}\n      D: ${UNSET:-${UNSET:-{$TAG}}}!\n      E: a $ b $1 $$TAG $\n      \
         F: $BOTH\n      G: ${TAG:-${X:?unused}}\n      $TAG: ${COMPOSE_PROJECT_NAME}\n      TAG:\n      UNSET:\n",
    );
    let machine = machine.file(".env", "TAG=1.30\nEMPTY=\nBOTH=file").variable("BOTH", "own");
    let app = machine.app("web");
    assert_eq!(app["container"]["docker"]["image"], "nginx:1.30");
    let expected = json!({
        "A": "d", "B": "", "C": "b", "D": "{1.30}!", "E": "a $ b $1 $TAG $", "F": "own", "G": "1.30", "$TAG": "shop",
        "TAG": "1.30",
    });
    assert_eq!(app["env"], expected);
    assert!(!format!("{:?}", machine.project().warnings).contains("UNSET"));
}

#[test]
fn a_named_env_file_replaces_dotenv() {
    let mut machine = web("environment: [A=$A$B]").file(".env", "A=1\nB=2");
    machine.input.env_files.push(Source { name: "prod.env".into(), bytes: b"B=3".into() });
    assert_eq!(machine.app("web")["env"], json!({"A": "3"}));
}

#[test]
fn a_required_variable_is_refused_and_an_unset_one_is_empty() {
    web(r#"environment: {A: "${X:?need X}", B: "${", C: "${1}"}"#).assert_refused(&[
        ("services.web.environment.A", "X needs a value: need X"),
        ("services.web.environment.B", "$$ for a dollar sign"),
        ("services.web.environment.C", "$$ for a dollar sign"),
    ]);
    let machine = web(r#"environment: {A: "${UNSET}"}"#);
    assert_eq!(machine.app("web")["env"], json!({"A": ""}));
    machine.assert_warns("services.web.environment.A: the variable UNSET is not set");
}

#[test]
fn a_command_is_split_into_words_without_a_shell() {
    let command = |line: &str| compose(format!("services:\n  web:\n    image: a\n    command: {line}"));
    for (line, words) in [
        (r#"sh -c 'echo "a b" $$HOME'"#, json!(["sh", "-c", r#"echo "a b" $HOME"#])),
        (r#"a\ b "x\"y\n" '' #c"#, json!(["a b", "x\"y\n", ""])),
        ("[sleep, 5]", json!(["sleep", "5"])),
        ("a 2>log", json!(["a"])),
    ] {
        assert_eq!(command(line).app("web")["args"], words, "{line}");
    }
    command("a && b").assert_warns("services.web.command: is not run by a shell, so it ends at '&'");
    command("a 'b").assert_refused(&[("services.web.command", "not closed")]);
}

#[test]
fn scalars_without_quotes_are_read_as_compose_reads_them() {
    for (written, read) in [
        ("no", "no"),
        ("010", "8"),
        ("1.10", "1.1"),
        ("089", "89"),
        ("0x1f", "31"),
        ("1_000", "1000"),
        ("1e3", "1000"),
        ("-1", "-1"),
        ("True", "true"),
        ("22:22", "22:22"),
        ("1.2.3", "1.2.3"),
        ("0.00001", "1e-05"),
        ("12345678.9", "1.23456789e+07"),
        ("'010'", "010"),
        ("!!str 1.10", "1.10"),
    ] {
        assert_eq!(web(&format!("environment: {{A: {written} }}")).app("web")["env"]["A"], read, "{written}");
    }
}

#[test]
fn env_files_have_quotes_comments_and_variables() {
    let text = "\u{feff}export B=\"two words\" # c\r\nC=a#b # c\n\nD='$C \\n \\''\nE=\"1\n2\\t\\$C $C\"\nF = f\nG: g\nOWN\nH=file";
    let machine = web(
        "env_file: [a.env, {path: no.env, required: false}, {path: raw.env, format: raw}], environment: [H=h]",
    );
    let machine = machine.file("a.env", text).file("raw.env", "R='$r' # r").variable("OWN", "own");
    let expected = json!({
        "B": "two words", "C": "a#b", "D": "$C \\n '", "E": "1\n2\t$C a#b", "F": "f", "G": "g", "OWN": "own", "H": "h",
        "R": "'$r' # r",
    });
    assert_eq!(machine.app("web")["env"], expected);
    web("env_file: [a.env, no.env]").file("a.env", "a b\nA=\"x").assert_refused(&[
        ("a.env:1", "NAME=VALUE"),
        ("a.env:2", "not closed"),
        ("services.web.env_file[1]", "required: false"),
    ]);
}

#[test]
fn anchors_and_merge_keys_work() {
    let app = compose(
        "x-a: &a {image: a, user: a}\nx-b: &b {user: b, environment: {B: b}}\nservices:\n  web:\n    image: own\n    <<: [*a, *b]",
    )
    .app("web");
    assert_eq!(
        json!([app["container"]["docker"]["image"], app["user"], app["env"]]),
        json!(["own", "a", {"B": "b"}])
    );
}

#[test]
fn later_files_replace_append_and_reset() {
    let base = || {
        web(
            "command: [a, b], ports: ['8080:80'], healthcheck: {test: x}, environment: [A=1, B=1], volumes: ['/a:/v']",
        )
    };
    let ports = |machine: &Machine| {
        Vec::from_iter(
            machine
                .project()
                .apps()
                .flat_map(|app| app["container"]["portMappings"].as_array().unwrap())
                .map(|port| port["containerPort"].clone()),
        )
    };
    let machine = base().then(
        "services:\n  web:\n    command: [x]\n    ports: ['8443:443', '8080:80']\n    healthcheck: !reset null\n    \
         environment: {B: 2}\n    volumes: ['/b:/v/']",
    );
    let app = machine.app("web");
    assert_eq!(
        json!([app["args"], app["healthChecks"], app["env"]]),
        json!([["x"], [], {"A": "1", "B": "2"}])
    );
    assert_eq!(app["container"]["volumes"], json!([{"containerPath": "/v", "hostPath": "/b", "mode": "RW"}]));
    assert_eq!(ports(&machine), [80, 443]);

    let machine =
        base().then("services: {web: {ports: !override ['8443:443'], environment: {A: !reset null}}}");
    assert_eq!(ports(&machine), [443]);
    assert_eq!(machine.app("web")["env"], json!({"B": "1"}));
}

#[test]
fn the_name_is_the_flag_the_key_or_the_directory() {
    let mut machine = web("");
    machine.input.directory = "/home/My_Shop.v2".into();
    assert_eq!(machine.project().name(), "my-shopv2");
    machine = machine.then("name: ${N:-store}");
    assert_eq!(machine.project().name(), "store");
    machine.input.project = Some("eng/shop".into());
    let project = machine.project();
    assert_eq!(
        (project.name(), project.role(), project.network.as_deref()),
        ("eng/shop", "eng", Some("shop"))
    );
    for wrong in ["", "/", "a b", "host"] {
        machine.input.project = Some(wrong.into());
        machine.assert_refused(&[("name", "--project")]);
    }
}

#[test]
fn a_service_with_profiles_needs_one_of_them() {
    let mut machine = web("").then("services: {debug: {image: a, profiles: [dev], privileged: false}}");
    let project = machine.project();
    assert_eq!((project.apps().count(), project.inactive.len()), (1, 1));
    machine = machine.then("services: {web: {depends_on: [debug]}}");
    machine.assert_refused(&[("services.web.depends_on.debug", "--profile")]);
    machine.input.profiles.push("dev".into());
    assert_eq!(machine.app("web")["dependencies"], json!(["/shop/debug"]));
}

#[test]
fn the_output_of_compose_config_gives_the_same_project() {
    let written = compose(
        "services:\n  web:\n    image: nginx\n    command: echo $$A\n    ports: ['10080:80']\n    mem_limit: 1g\n    \
         volumes: ['./a.conf:/a.conf:ro', 'data:/data']\n    healthcheck: {test: ok, interval: 90s}\nvolumes: {data: }",
    );
    let resolved = compose(
        r#"{"name": "shop", "networks": {"default": {"name": "shop_default", "ipam": {}}}, "services": {"web": {
            "command": ["echo", "$$A"], "entrypoint": null, "image": "nginx", "mem_limit": "1073741824",
            "healthcheck": {"test": ["CMD-SHELL", "ok"], "interval": "1m30s"}, "networks": {"default": null},
            "ports": [{"mode": "ingress", "target": 80, "published": "10080", "protocol": "tcp"}],
            "volumes": [
                {"type": "bind", "source": "/home/shop/a.conf", "target": "/a.conf", "read_only": true, "bind": {}},
                {"type": "volume", "source": "data", "target": "/data", "volume": {}}]}},
            "volumes": {"data": {"name": "shop_data"}}}"#,
    );
    assert_eq!(written.file("a.conf", "$a").project(), resolved.file("a.conf", "$a").project());
}
