//! The pages of named networks.

use proffer_pages::data::Frame;
use proffer_pages::{self as pages, Page};
use proffer_records::{
    NamedNetwork, NetworkAgent, NetworkCheck, NetworkDetails, NetworkProblem, NetworkRule, NetworkTask,
};

/// A network, and a check that has found a problem. With `text`, that is in every field that users or agents can fill.
pub(crate) fn sample(text: Option<&str>) -> (NetworkDetails, NetworkCheck) {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let network = NamedNetwork {
        name: or("shop"),
        team: or("prod"),
        roles: vec![or("prod")],
        subnet: Some("10.64.0.0/18".into()),
        allow: vec![NetworkRule { from: or("nodes"), ports: Some("80/tcp".into()) }],
        live_tasks: 1,
        ..NamedNetwork::default()
    };
    let (hostname, blocks) = (or("r2-node05"), vec!["10.64.0.0/26".into()]);
    let agent =
        NetworkAgent { agent_id: or("agt_7f3a_c"), hostname, blocks, problem: text.map(str::to_owned) };
    let task = NetworkTask {
        task_id: or("db.0"),
        framework_id: or("fw_7f3a_1"),
        hostname: or("r2-node05"),
        address: Some("10.64.0.1".into()),
        aliases: vec![or("db")],
    };
    let (kind, message) = ("tunnel_blocked".into(), or("allow UDP port 4789"));
    let problems = vec![NetworkProblem { from: or("r2-node05"), to: Some(or("r2-node06")), kind, message }];
    (
        NetworkDetails { network, agents: vec![agent], tasks: vec![task] },
        NetworkCheck { agents: 2, mtu: 1_450, problems },
    )
}

pub(crate) fn all(
    frame: &Frame,
    (details, check): &(NetworkDetails, NetworkCheck),
) -> [(&'static str, Page); 3] {
    [
        ("networks", pages::networks(frame, std::slice::from_ref(&details.network), &details.network.name)),
        ("networks-none", pages::networks(frame, &[], "")),
        ("network", pages::network(frame, details, Some(check), &["job eng.nightly".into()])),
    ]
}

#[test]
fn a_networks_actions_need_the_permission() {
    for may_act in [true, false] {
        let html = pages::network(
            &Frame { may_act, ..crate::data::Data::default().frame },
            &sample(None).0,
            None,
            &[],
        )
        .html;
        for part in ["/prod/shop/allow", "/prod/shop/remove", "value=\"nodes 80/tcp\""] {
            assert_eq!(html.contains(part), may_act, "{part}");
        }
    }
}
