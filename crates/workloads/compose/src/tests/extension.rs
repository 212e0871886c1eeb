//! The typed fields of `x-proffer`.

use serde_json::json;

use super::{Machine, compose, web};

/// A service with `keys`, and with `fields` in its `x-proffer`.
fn typed(keys: &str, fields: &str) -> Machine {
    web(&format!("x-proffer: {{{fields}}}, {keys}"))
}

#[test]
fn a_route_gives_the_same_project_as_its_labels() {
    for (ports, route, labels) in [
        (
            "80:80",
            "hosts: [a.test, '*.b.test'], path: /api, certificate: shop/tls, redirect_to_https: true",
            "HAPROXY_0_VHOST: 'a.test,*.b.test', HAPROXY_0_PATH: /api, HAPROXY_0_SSL_CERT: shop/tls, \
             HAPROXY_0_REDIRECT_TO_HTTPS: 'true'",
        ),
        // TLS is passed through without a certificate, and terminated with one.
        ("443:443, 80:80", "hosts: a.test", "HAPROXY_1_VHOST: a.test"),
        (
            "80:80, 443:443",
            "hosts: a.test, certificate: shop/tls",
            "HAPROXY_0_VHOST: a.test, HAPROXY_0_SSL_CERT: shop/tls",
        ),
        ("8080:3000, 80:3000", "hosts: a.test", "HAPROXY_1_VHOST: a.test"),
        ("443:3000, 8080:3000", "hosts: a.test", "HAPROXY_1_VHOST: a.test"),
        (
            "'127.0.0.1:9000:91', 9001:91/udp, 9090-9091:90-91",
            "hosts: a.test, port: 91, path: [/a, /b]",
            "HAPROXY_2_VHOST: a.test, HAPROXY_2_PATH: '/a,/b'",
        ),
    ] {
        for denies_low_ports in [false, true] {
            let [fields, labels] = [
                typed(&format!("ports: [{ports}]"), &format!("routes: [{{{route}}}]")),
                web(&format!("ports: [{ports}], labels: {{{labels}}}")),
            ]
            .map(|mut machine| {
                machine.input.survey.denies_low_ports = denies_low_ports;
                machine.project()
            });
            assert_eq!(fields, labels, "{ports}");
        }
    }
}

#[test]
fn autoscale_gives_the_same_project_as_its_label() {
    let storage = "volumes: [/cache, './site:/site']";
    let fields = typed(storage, "autoscale: {window: 2m, mem: 80%, cpu: 0.6, max: 10, min: 2}");
    let label = "PROFFER_AUTOSCALE: 'min=2,max=10,cpu=0.6,mem=80%,window=2m'";
    let label = web(&format!("{storage}, labels: {{{label}}}"));
    let [fields, label] = [fields, label].map(|machine| machine.file("site/a", "text").project());
    assert_eq!(fields, label);
    assert_eq!(typed("", "autoscale: false, routes: []").project(), web("").project());
}

#[test]
fn a_deployed_service_keeps_the_spelling_and_the_index_of_its_labels() {
    let ports = "ports: [8080:80, 80:80]";
    let labels = "HAPROXY_0_VHOST: 'B.test, a.test', HAPROXY_0_PATH: /A, PROFFER_AUTOSCALE: 'cpu=0.6, max=3'";
    let old = web(&format!("{ports}, labels: {{{labels}}}")).app("web");
    let with = |route: &str| {
        let mut machine = typed(ports, &format!("routes: [{{{route}}}], autoscale: {{max: 3, cpu: 0.6}}"));
        machine.input.survey.deployed.insert("/shop/web".parse().unwrap(), old.clone());
        machine.app("web")
    };
    assert_eq!(with("hosts: [a.test, b.test], path: /A"), old);
    let changed = &with("hosts: a.test, path: /a")["labels"];
    assert_eq!(json!([changed["HAPROXY_0_VHOST"], changed["HAPROXY_0_PATH"]]), json!(["a.test", "/a"]));
}

#[test]
fn a_route_without_a_mapping_of_its_own_gets_one() {
    let labelled = web("ports: [3000], labels: {HAPROXY_0_VHOST: a.test}").app("web");
    for (keys, route) in [("expose: [3000/tcp, 53/udp]", "hosts: a.test"), ("", "hosts: a.test, port: 3000")]
    {
        let machine = typed(keys, &format!("routes: [{{{route}}}]"));
        assert_eq!(machine.app("web"), labelled);
        machine.assert_warns("services.web.x-proffer.routes[0]: also publishes port 3000");
    }
    assert_eq!(
        typed("ports: [80:80]", "routes: [{hosts: a.test}, {hosts: b.test}]").project(),
        web("ports: [80:80, 80], labels: {HAPROXY_0_VHOST: a.test, HAPROXY_1_VHOST: b.test}").project()
    );
}

#[test]
fn values_can_come_from_variables() {
    let route =
        "hosts: $HOSTS, port: $PORT, redirect_to_https: $ON, certificate: '${NONE:-}', path: '${NONE:-}'";
    let machine =
        typed("ports: [81, 82]", &format!("routes: [{{{route}}}], autoscale: {{max: $PORT, cpu: $CPU}}"))
            .variable("HOSTS", "a.test, b.test")
            .variable("PORT", "82")
            .variable("ON", "True")
            .variable("CPU", "60%");
    let labels = "HAPROXY_1_VHOST: 'a.test,b.test', HAPROXY_1_REDIRECT_TO_HTTPS: 'true', \
                  PROFFER_AUTOSCALE: 'max=82,cpu=60%'";
    assert_eq!(machine.app("web"), web(&format!("ports: [81, 82], labels: {{{labels}}}")).app("web"));
}

#[test]
fn a_wrong_value_is_refused_at_its_path() {
    let names =
        |count: usize, start: &str| Vec::from_iter((0..count).map(|n| format!("{start}{n}"))).join(",");
    let many_hosts = format!("routes: [{{hosts: [{}]}}]", names(33, "h"));
    let many_rules = format!("routes: [{{hosts: [{}], path: [{}]}}]", names(32, "h"), names(9, "/"));
    for (fields, path, part) in [
        ("routes: {hosts: a.test}", "routes", "write a list"),
        ("routes: [a.test]", "routes[0]", "{hosts: [shop.example.com]}"),
        ("routes: [{port: 80}]", "routes[0]", "add hosts"),
        ("routes: [{hosts: ' '}]", "routes[0].hosts", "is empty"),
        ("routes: [{hosts: [a.test, '']}]", "routes[0].hosts[1]", "remove the entry"),
        ("routes: [{hosts: ['https://a.test/']}]", "routes[0].hosts[0]", "without a scheme"),
        ("routes: [{hosts: '*.test'}]", "routes[0].hosts", "*.example.com"),
        ("routes: [{hosts: bücher.test}]", "routes[0].hosts", "Punycode"),
        (&many_hosts, "routes[0].hosts", "another route"),
        (&many_rules, "routes[0]", "256 combinations"),
        ("routes: [{hosts: a, path: '/api/*'}]", "routes[0].path", "a prefix such as /api"),
        ("routes: [{hosts: a, path: api}]", "routes[0].path", "a prefix such as /api"),
        ("routes: [{hosts: a, port: 8080}]", "routes[0].port", "the container's port, 80"),
        ("routes: [{hosts: a, port: 0}]", "routes[0].port", "from 1 to 65535"),
        ("routes: [{hosts: a, certificate: a.pem}]", "routes[0].certificate", "secret put shop/NAME"),
        ("routes: [{hosts: a, certificate: eng/tls}]", "routes[0].certificate", "--project"),
        ("routes: [{hosts: a, redirect_to_https: always}]", "routes[0].redirect_to_https", "true or false"),
        (
            "routes: [{hosts: a, redirectToHttps: true}]",
            "routes[0].redirectToHttps",
            "mean redirect_to_https?",
        ),
        ("routes: [{hosts: a, tls: true}]", "routes[0].tls", "write certificate"),
        ("routes: [{hosts: a}, {hosts: A, path: /}]", "routes[1]", "'a/' is also in"),
        ("routes: [{hosts: a}], container: {portMappings: []}", "routes", "under ports"),
        ("autoscale: 'max=2,cpu=0.6'", "autoscale", "write a mapping"),
        ("autoscale: {cpu: 0.6}", "autoscale", "has no max"),
        ("autoscale: {max: 2}", "autoscale", "add cpu or mem"),
        ("autoscale: {min: 0, max: 2, cpu: 0.6}", "autoscale.min", "from 1 to"),
        ("autoscale: {min: 3, max: 2, cpu: 0.6}", "autoscale.min", "is above max"),
        ("autoscale: {max: 2, cpu: 60}", "autoscale.cpu", "60% or 0.6"),
        ("autoscale: {max: 2, cpu: 0.6, memory: 0.6}", "autoscale.memory", "write mem"),
        ("autoscale: {max: 2, cpu: 0.6, window: soon}", "autoscale.window", "a duration"),
        ("autoscale: {max: 2, cpu: 0.6, window: '1m, 30s'}", "autoscale.window", "a duration"),
    ] {
        typed("ports: [8080:80]", fields)
            .assert_refused(&[(&format!("services.web.x-proffer.{path}"), part)]);
    }
}

#[test]
fn a_misplaced_field_stays_a_warning() {
    for key in ["route", "hosts", "autoscaling"] {
        typed("ports: [8080:80]", &format!("{key}: a"))
            .assert_warns(&format!("services.web.x-proffer.{key}: is "));
    }
}

#[test]
fn a_field_that_contradicts_the_service_is_refused() {
    let (route, autoscale) = ("routes: [{hosts: a.test}]", "autoscale: {max: 2, cpu: 0.6}");
    let merged_last = format!("{route}, labels: {{HAPROXY_0_VHOST: b.test}}");
    for (keys, fields, path, part) in [
        ("", route, "routes[0]", "no TCP port"),
        ("ports: [81], expose: [82]", route, "routes[0]", "several ports"),
        ("network_mode: host", route, "routes", "remove network_mode"),
        ("ports: [80], labels: [HAPROXY_0_VHOST=b.test]", route, "routes[0].hosts", "label HAPROXY_0_VHOST"),
        ("ports: [80]", &merged_last, "routes[0].hosts", "label HAPROXY_0_VHOST"),
        (
            "deploy: {labels: {PROFFER_AUTOSCALE: 'max=3,cpu=0.6'}}",
            autoscale,
            "autoscale",
            "remove the label",
        ),
        ("deploy: {mode: global}", autoscale, "autoscale", "deploy.mode: global"),
    ] {
        typed(keys, fields).assert_refused(&[(&format!("services.web.x-proffer.{path}"), part)]);
    }
    typed("ports: [80], labels: [HAPROXY_0_VHOST=A.test]", route).project();
    typed("", route)
        .then("networks: {default: {internal: true}}\nservices: {web: {networks: [default]}}")
        .assert_refused(&[("services.web.x-proffer.routes", "not internal")]);
    compose("services: {a: {image: a, depends_on: {web: {condition: service_completed_successfully}}}}")
        .then(format!("services: {{web: {{image: a, x-proffer: {{{route}, {autoscale}}}}}}}"))
        .assert_refused(&[
            ("services.web.x-proffer.routes", "is a job"),
            ("services.web.x-proffer.autoscale", "is a job"),
        ]);
}
