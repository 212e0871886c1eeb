//! Files as people save them, and files that are built to exhaust the reader.

use serde_json::{Value, json};

use super::{compose, web};
use crate::translate;

const PLAIN: &str = "services:\n  web:\n    image: nginx\n    command: |\n      echo 'a\n      é'\n";

#[test]
fn encodings_and_line_ends_do_not_matter() {
    let windows = format!("\u{feff}# saved on Windows\n---\n{PLAIN}...\n").replace('\n', "\r\n");
    let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
    let expected = compose(PLAIN).project();
    assert_eq!(compose(windows).project(), expected);
    assert_eq!(compose(utf16).project(), expected);
    assert_eq!(compose(format!("version: '3'\n---\n\u{feff}{PLAIN}---\n")).project(), expected);
}

#[test]
fn a_broken_file_is_refused_with_its_line_and_the_likely_cause() {
    for (text, path, part) in [
        (&b"services:\n\tweb:\n\t\timage: a"[..], "compose.yaml:2", "spaces, not tabs"),
        (b"```yaml\nservices: {}\n```", "compose.yaml:1", "code fence"),
        (b"services:\n  web:\n    image: a\n    image: b", "compose.yaml:4", "'image' occurs twice"),
        (b"services:\n  web:\n    image: a\n   user: b", "compose.yaml:4", "indentation"),
        (b"services: *none", "compose.yaml:1", "anchor"),
        (b"services: &a {web: *a}", "compose.yaml:1", "its own anchor"),
        (b"services: {web: {image: {{ image }} }}", "compose.yaml:1", "in quotes"),
        (b"services: {web: {image: !secret a}}", "compose.yaml:1", "'!secret'"),
        (b"services:\n  caf\xe9: {}", "compose.yaml", "line 2 is not valid UTF-8"),
        (b"<html>Not found</html>", "compose.yaml", "not a Compose file"),
        (b"# nothing\n", "services", "no service"),
        (b"services: [web]", "services", "a mapping"),
    ] {
        compose(text).assert_refused(&[(path, part)]);
    }
    compose("services: {web: {image: a}}\n\u{a0}\u{a0}db: {}")
        .assert_refused(&[("\u{a0}\u{a0}db", "no-break")]);
}

#[test]
fn what_only_the_parser_of_compose_accepts_means_the_same() {
    let read = |text: &str| Some(crate::yaml::documents(text).ok()?.pop()?["a"].take());
    for (text, expected) in [
        ("a: [é, -O, -,'[-]', {b: -},-]", json!(["é", "-O", "-", "[-]", {"b": "-"}, "-"])),
        ("a: [#c\n \"b\"#c\n ,d#e]#c", json!(["b", "d#e"])),
        (r#"a: ["it\'s \\' \" \'", b\'c]"#, json!([r#"it's \' " '"#, r"b\'c"])),
        ("b: 1\na: [\r\n\t\"b\",\r\n\t\tc,\r\n\t]", json!(["b", "c"])),
        ("a: |#c\n  \"b\"#c", json!("\"b\"#c")),
        ("a:\n>\n  b\n", json!("b\n")),
        ("b: &k c\na:\n  *k: d", json!({"c": "d"})),
        ("b: &k [c]\n%YAML 1.1\n---\na: [&j d, *k, *j]", json!(["d", ["c"], "d"])),
        ("a: [! 2, !!binary YQ==]\u{2028}", json!(["2", "a"])),
    ] {
        assert_eq!(read(text), Some(expected), "{text}");
    }
    for text in [r#"a: "\' \$""#, "a: [- b]", "a: []\nb:\n\tc: d", "*k: a", "a: b\n|\n c", "a: !!binary '*'"]
    {
        assert_eq!(read(text), None, "{text}");
    }
    assert_eq!(read(&format!("a: [{}]", "-,".repeat(100_000))), None, "the work is limited");
}

#[test]
fn anchors_that_expand_to_gigabytes_are_refused() {
    let level = |n: usize| format!("x-{n}: &a{n} [{}]\n", format!("*a{}, ", n - 1).repeat(9));
    let laughs = format!("x-0: &a0 lol\n{}", String::from_iter((1..=12).map(level)));
    compose(laughs).assert_refused(&[("compose.yaml:7", "with its aliases expanded")]);
    let long = format!("x-a: &a {}\nx-b: [{}]", "a".repeat(500_000), "*a, ".repeat(100_000));
    compose(long).assert_refused(&[("compose.yaml:2", "with its aliases expanded")]);
}

#[test]
fn depth_and_size_are_limited() {
    compose("[".repeat(100) + &"]".repeat(100)).assert_refused(&[("compose.yaml:1", "nested")]);
    let chain = String::from_iter((1..100).map(|n| format!("x-{n}: &a{n} [*a{}]\n", n - 1)));
    compose(format!("x-0: &a0 a\n{chain}")).assert_refused(&[("compose.yaml:65", "nested")]);
    compose(vec![b'#'; (1 << 20) + 1]).assert_refused(&[("compose.yaml", "larger than 1 MiB")]);
    web(&format!("labels: {{a: '{}'}}", "${A:-".repeat(10_000)))
        .assert_refused(&[("services.web.labels.a", "nested")]);
    let doubling = format!("A=aaaaaaaa\n{}", "A=$A$A\n".repeat(60));
    web("").file(".env", doubling).assert_refused(&[(".env:21", "more than 8 MiB")]);
}

/// Every value of a project that uses most keys is replaced by values of every other type.
#[test]
fn a_value_of_any_type_is_accepted_or_refused_without_a_panic() {
    fn pointers(value: &Value, at: &str) -> Vec<String> {
        let keys = match value {
            Value::Object(entries) => Vec::from_iter(entries.iter().map(|(key, it)| (key.clone(), it))),
            Value::Array(items) => {
                items.iter().enumerate().map(|(index, it)| (index.to_string(), it)).collect()
            }
            _ => Vec::new(),
        };
        keys.iter()
            .flat_map(|(key, it)| pointers(it, &format!("{at}/{key}")))
            .chain([at.to_owned()])
            .collect()
    }
    let project = json!({
        "name": "shop", "volumes": {"v": {"x-proffer": {"size": "1g"}}}, "networks": {"default": {}},
        "secrets": {"s": {"file": "f"}}, "configs": {"c": {"content": "c"}},
        "services": {"init": {"image": "a", "x-proffer": {"run": {}}}, "web": {
            "image": "a", "command": ["a"], "environment": ["A=1"], "env_file": [{"path": "f"}], "links": ["init"],
            "ports": ["1:1", {"target": 2}], "volumes": ["v:/v", {"type": "bind", "source": "g", "target": "/f"}],
            "secrets": [{"source": "s"}], "configs": ["c"], "networks": {"default": {"aliases": ["a"]}},
            "healthcheck": {"test": ["CMD", "a"]}, "ulimits": {"nofile": {"soft": 1, "hard": 1}}, "profiles": [],
            "deploy": {"resources": {"limits": {"cpus": 1, "memory": "1g"}}}, "expose": [2],
            "x-proffer": {"labels": {}, "routes": [{"hosts": ["a"], "port": 2, "path": "/", "certificate": "shop/a"}]},
            "depends_on": {"init": {"condition": "service_completed_successfully"}},
        }},
    });
    compose(project.to_string()).file("f", "A=1").file("g", "text").project();
    for pointer in pointers(&project, "") {
        for other in
            [json!(null), json!(true), json!(-1e30), json!(""), json!("é:/"), json!([[]]), json!({"é": []})]
        {
            let mut changed = project.clone();
            *changed.pointer_mut(&pointer).unwrap() = other;
            let machine = compose(changed.to_string()).file("f", "A=1").file("g", "text");
            if let Err(refusals) = translate(&machine.input, &machine) {
                assert!(!refusals.0.is_empty(), "{changed}");
            }
        }
    }
}
