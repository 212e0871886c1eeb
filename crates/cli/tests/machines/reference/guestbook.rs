//! The tutorial's Compose project, on images of its real software.

use serde_json::json;

use super::HOSTS;
use crate::operator::Operator;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../examples/guestbook");

pub(super) struct Guestbook {
    entries: usize,
}

impl Guestbook {
    /// `layout` is the directory with the images.
    pub(super) fn deploy(operator: &Operator, layout: &str) -> Self {
        for host in HOSTS {
            operator.on(host, &format!("echo 'image-dirs = [{layout:?}]' >>/etc/proffer/agent.toml; systemctl restart proffer-agent"));
        }
        super::workload::await_recovery(operator);
        let image = |name| json!({"image": format!("oci:{layout}:{name}")});
        let images = json!({"services": {"web": image("nginx"), "app": image("python"), "db": image("postgres"), "cache": image("redis")}});
        operator.on(HOSTS[0], &format!("echo '{images}' >images.json; proffer service add {DIRECTORY}/compose.yaml images.json --wait"));
        let mut guestbook = Self { entries: 0 };
        guestbook.check_and_sign(operator);
        guestbook
    }

    /// Every proxy shows all entries.
    pub(super) fn check_and_sign(&mut self, operator: &Operator) {
        for host in HOSTS {
            operator.until(HOSTS[0], &format!("curl -sSfm 5 {host}:10080 >page; wc -l <page"), |lines| {
                *lines == self.entries + 1
            });
        }
        operator.on(HOSTS[0], "curl -sSf -d entry host-1:10080");
        self.entries += 1;
    }
}
