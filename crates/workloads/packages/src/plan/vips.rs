//! The VIPs of an installation's endpoints.

use proffer_types::discovery::{FloatingVip, Vip, VipTarget};
use proffer_types::framework::SERVICES_NAME;

use crate::plan::Installation;

impl Installation {
    /// The VIP that its plan declares as `WORD:PORT`.
    pub(crate) fn vip(&self, declared: Option<&String>) -> Option<Vip> {
        let vip = Vip::parse(declared?).ok()?;
        Vip::parse(&format!("{}.{}:{}", vip.name, self.name, vip.port)).ok()
    }

    /// The `HOST:PORT` of that VIP.
    pub(crate) fn vip_address(&self, declared: Option<&String>) -> Option<String> {
        self.vip(declared).map(|vip| format!("{}:{}", vip.host(SERVICES_NAME), vip.port))
    }

    /// Its VIPs, which the masters keep from all other tasks.
    pub fn floating_vips(&self) -> impl Iterator<Item = FloatingVip> {
        self.release().plan.endpoints.values().filter(|_| !self.is_uninstalled()).flat_map(|endpoint| {
            let leader = self.leaders.get(&endpoint.pod).filter(|leader| leader.confirmed);
            let id = leader.map(|leader| leader.task.clone()).unwrap_or_default();
            let targets = [
                (&endpoint.leader_vip, VipTarget::Task { id, port: endpoint.port.clone() }),
                (&endpoint.vip, VipTarget::Role(self.role.clone())),
            ];
            targets.into_iter().filter_map(|(declared, target)| {
                Some(FloatingVip { vip: self.vip(declared.as_ref())?, target })
            })
        })
    }
}
