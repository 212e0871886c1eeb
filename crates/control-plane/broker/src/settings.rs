//! Changes of cluster-wide settings, and the import of the leader's own.

use proffer_registry::Registry;
use proffer_types::call::ReplyId;
use proffer_types::command::{AdminId, Command};
use proffer_types::event::Refused;
use proffer_types::settings::{Name, SettingOrder, parse_secret};
use proffer_types::{Action, Caller, Object, Sight, level, network};

use crate::{Broker, Then, Waiting};

impl Broker {
    pub(crate) fn set_setting(
        &mut self,
        registry: &Registry,
        sight: &Sight,
        reply: Option<ReplyId>,
        call: AdminId,
        order: SettingOrder,
    ) -> Result<(), Refused> {
        sight.check(Action::ChangeMasters, Object::Cluster)?;
        if order.name == Name::EdgeCertificate
            && let Some(Ok((role, name))) = order.value.as_deref().map(parse_secret)
            && registry.access().secret(&role, &name).is_none()
        {
            let reason =
                format!("names no secret: store it first with `proffer secret put {role}/{name} < FILE`");
            return Err(Refused::Invalid { field: "value".into(), reason });
        }
        self.propose_admin(
            registry,
            sight.caller().clone(),
            reply,
            call,
            Command::SetSetting { call, order },
        );
        Ok(())
    }

    /// Stores `--network-pool`, so that later leaders and backups have it.
    pub(crate) fn import_settings(&mut self, registry: &Registry) {
        let (name, value) = (Name::NetworkPool, self.settings.networks.pool.map(|pool| pool.to_string()));
        if registry.level() >= level::V0_5 && registry.setting(name).must_import(value.as_deref()) {
            let command = Command::SetSetting {
                call: AdminId::default(),
                order: SettingOrder { name, value, is_import: true },
            };
            self.propose(Caller::master(), command, Waiting { replies: Vec::new(), then: Then::Answer });
        }
    }

    pub(crate) fn network_settings(&self, registry: &Registry) -> network::Settings {
        let (own, stored) = (self.settings.networks, registry.setting(Name::NetworkPool));
        let pool = own.pool.filter(|_| stored.set.is_none()).or_else(|| stored.value()?.parse().ok());
        network::Settings { pool, ..own }
    }
}
