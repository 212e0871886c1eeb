//! `plan.toml` and what is made of it.

use proffer_types::record::TaskSpec;
use serde_json::{Value, json};

use super::{LOG, WEB, package, release};
use crate::plan::{Installation, check};

fn first_task(plan: &str, options: Value, seed: u8) -> TaskSpec {
    let installation = Installation::new(
        ("log", "services"),
        release(plan, options).unwrap(),
        None,
        [seed; 32],
        (&crate::plan::Actual::default(), 0),
    );
    installation.unwrap().samples().unwrap().swap_remove(0).1
}

#[test]
fn an_option_stays_one_value_in_arguments_variables_and_files() {
    let plan = r#"
        [pod.broker]
        cpus = 1
        mem = 1
        argv = ["x", "{{motto}}", "{{flavor}}", "{{#flavor}}--flavor{{/flavor}}", { list = "args" }]
        env = { MOTTO = "{{motto}}", OFF = "{{#flavor}}1{{/flavor}}" }
        files = { "/a" = "files/broker.properties", "/b" = { from = "files/broker.properties", raw = true } }
        once = ["y", "{{motto}}"]
        volume = { path = "data", size = 1 }
    "#;
    let motto = "\"] '$(id)' <a>\nb={{mem}}";
    let task = first_task(plan, json!({"motto": motto, "flavor": "", "args": ["a b", 2]}), 0);
    assert!(!task.argv[2].contains("$(id)"), "{}", task.argv[2]);
    assert_eq!(
        task.argv[4..],
        ["/mnt/proffer/sandbox/data/.proffer-once", "y", motto, "x", motto, "", "a b", "2"]
    );
    assert_eq!((&*task.env["MOTTO"], task.env.get("OFF")), (motto, None));
    assert_eq!(task.container.files[0].content, b"motto=\"] '$(id)' <a>\\u000ab={{mem}}\nbrokers=1\n");
    assert!(task.container.files[1].content.starts_with(b"motto={{motto}}"));
}

#[test]
fn generated_values_differ_between_installations_and_pods_and_keep_their_form() {
    let plan = r#"
        generate = { a = "id", b = "uuid", c = "password" }
        [pod.a]
        count = 2
        cpus = 1
        mem = 1
        generate = { a = "id" }
        argv = ["{{generated.a}}", "{{generated.b}}", "{{pods.a.0.generated.a}}", "{{pods.a.1.generated.a}}"]
        env = { C = "{{secret.c}}" }
    "#;
    let values = |seed| {
        let task = first_task(plan, json!({}), seed);
        [task.argv, vec![task.env["C"].clone()]].concat()
    };
    let all = Vec::from_iter((0..40).flat_map(values));
    assert_eq!(std::collections::BTreeSet::from_iter(&all).len(), 200);
    for one in all.chunks(5) {
        assert_eq!(Vec::from_iter(one.iter().map(String::len)), [22, 36, 22, 22, 32]);
        assert!(one[0].starts_with(|c: char| c.is_ascii_alphabetic()) && &one[1][14..15] == "4", "{one:?}");
    }
}

#[test]
fn mistakes_in_a_plan_are_named() {
    let web = |line: &str| format!("{WEB}{line}");
    let cases = [
        (web("prots = []"), "unknown field `prots`"),
        (web("ready = { tcp = 'htpp' }"), "pod.web: ready: `htpp` is not one of the pod's `ports`"),
        (web("ready = { tcp = 'http', command = ['x'] }"), "expected one of"),
        (web("once = ['x']"), "need a `volume`"),
        (web("files = { a = 'files/b' }"), "no file `files/b`"),
        (web("max = 1"), "pod.web.count: expected a number from 0 to 1, not \"2\""),
        (web("lead = { command = ['{{nothing}}'] }"), "pod.web.lead: `nothing` is not defined"),
        (web("user = '{{pod.index}}'"), "pod.web.user: `pod.index` is not defined"),
        (web("[endpoints]\na = { pod = 'web', port = 'b' }"), "endpoints.a"),
        (WEB.replace("{{mem}}", "{{motto}}"), "not \"hello\" (from {{motto}})"),
        (WEB.replace("pod.web", "pod.Web-1"), "must be a letter"),
        (LOG.replace(", \"broker:serial\"", ""), "each pod type once"),
        (LOG.replace("{{flavor}}", "{{secret.admin}}"), "pod.broker.argv: `secret.admin` is not defined"),
    ];
    for (plan, expected) in cases {
        let error = check(&package(&plan), &json!({})).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(check(&package(LOG), &json!({"brokers": 2})).unwrap().mem_bytes, 1_280 << 20);
}
