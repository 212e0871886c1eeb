//! A cluster with a service is secured, and nobody has to attend to `proffer-services`.

use crate::operator::{OPERATE, Operator};
use crate::site::site;

const MACHINE: &str = "securing";
const INSECURE: &str = "echo 'id = 1' >/etc/proffer/master.toml
touch /etc/proffer/agent.toml
systemctl start proffer-master proffer-agent";

#[test]
fn services_survive_securing_their_cluster() {
    let Some(site) = site("services_survive_securing_their_cluster", [MACHINE]) else { return };
    let you = Operator::new(&site, OPERATE);
    let running = |instances: u64| {
        you.until(MACHINE, "proffer service show web -o json", |web| web["running"] == instances);
        you.on(MACHINE, "pgrep -f '^sleep 86400'")
    };
    you.on(MACHINE, INSECURE);
    you.until(MACHINE, "proffer service list -o json", |_| true);
    you.on(MACHINE, "proffer service run web -- sleep 86400");
    let first = running(1);

    assert!(you.on(MACHINE, "proffer init").contains("pft_"));
    you.until(MACHINE, "proffer framework list -o json", |list| {
        list["frameworks"][0]["principal"] == "proffer-services"
    });
    you.until(MACHINE, "proffer auth status -o json", |status| status["nodes"][1].is_object());
    you.on(MACHINE, "proffer auth require-tls --force");
    you.until(MACHINE, "proffer service scale web 2 >/dev/null && echo true", |_| true);
    assert!(running(2).contains(&first));

    let refusal = you.attempt(MACHINE, "proffer auth revoke proffer-services").expect_err("it is refused");
    assert!(refusal.contains("rotate-key"), "{refusal}");
    let read =
        "setpriv --reuid=nobody --regid=nogroup --clear-groups cat /var/lib/proffer/master-services/token";
    assert!(you.attempt(MACHINE, read).is_err_and(|error| error.contains("Permission denied")));
}
