//! External networks, static addresses and network modes.

use serde_json::json;

use super::{compose, web};

#[test]
fn a_project_lives_in_its_external_network_with_segments_of_its_own() {
    let project = |networks: &str| {
        compose(format!(
            "services: {{web: {{image: web, networks: [default, proxy]}}, db: {{image: db, networks: [back]}}}}\nnetworks: {networks}"
        ))
    };
    for (declared, name) in
        [("{external: true}", "proxy"), ("{external: true, name: My_Edge_default}", "my-edge")]
    {
        let machine = project(&format!("{{proxy: {declared}, back: }}"));
        for (service, segments) in [("web", "shop::default,default"), ("db", "shop::back")] {
            let app = machine.app(service);
            assert_eq!(
                (&app["networks"][0]["name"], &app["labels"]["PROFFER_SEGMENTS"]),
                (&json!(name), &json!(segments))
            );
        }
    }
    project("{proxy: {external: true}, back: {external: true}}")
        .assert_refused(&[("networks.proxy", "a second external network")]);
}

#[test]
fn a_static_address_is_an_alias_where_it_can_work() {
    let fixed = |address: &str| format!("networks: {{default: {{ipv4_address: {address}}}}}");
    assert_eq!(web(&fixed("172.20.0.3")).app("web")["labels"]["PROFFER_ALIASES"], "172.20.0.3");
    web(&fixed("192.0.2.1")).assert_refused(&[("services.web.networks.default.ipv4_address", "private")]);
    web(&format!("dns: [10.2.0.9], {}", fixed("10.2.0.9")))
        .assert_refused(&[("services.web.dns[0]", "outside server")]);
}

#[test]
fn a_network_mode_leads_to_the_service_that_has_the_network() {
    let project = |vpn: &str, app: &str| {
        compose(format!(
            "services: {{vpn: {{image: a, container_name: Tunnel, {vpn}}}, mid: {{image: a, network_mode: 'container:Tunnel'}}, \
             app: {{image: a, network_mode: 'service:mid', {app}}}}}"
        ))
    };
    let app = project("", "").app("app");
    assert_eq!(
        app["container"]["docker"]["parameters"][0],
        json!({"key": "network", "value": "container:/shop/vpn"})
    );
    assert_eq!(
        (&app["dependencies"], &app["upgradeStrategy"]["maximumOverCapacity"]),
        (&json!(["/shop/mid"]), &json!(0))
    );
    assert_eq!(project("network_mode: host", "").app("app")["networks"], json!([{"mode": "host"}]));
    project("", "ports: ['80']").assert_refused(&[("services.app.ports", "move it to 'vpn'")]);
    let labels = &project("network_mode: none", "").app("vpn")["labels"];
    assert_eq!(labels["PROFFER_INTERNAL"], "true");
}
