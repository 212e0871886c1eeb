//! The masters, and what their log may hold.

use proffer_types::command::Rejection;
use proffer_types::settings::{Defaults, Name, SettingOrder};
use proffer_types::{Master, MasterId, RequestId, level};

use super::Step;
use crate::{AccessChange, Change, MastersChange};

/// The level of the log from which masters know who may come in.
const ACCESS_LEVEL: u32 = 3;

impl Step<'_> {
    pub(super) fn upgrade(&mut self, to: u32, request: RequestId) -> Result<(), Rejection> {
        // A level above what this program knows was refused when the entry was decoded.
        if to <= self.state.meta.level || to > level::KNOWN {
            return Err(Rejection::Stale);
        }
        if request == level::FOUNDING_REQUEST && self.state.meta.level == level::FIRST && to >= level::V0_6 {
            for (name, value) in [(Name::Defaults, Defaults::V0_6.name()), (Name::MetadataRoles, "none")] {
                self.state.set_setting(&SettingOrder { name, value: Some(value.into()), is_import: false });
            }
        }
        self.state.meta.level = to;
        self.tell(Change::Masters(MastersChange::Upgraded { level: to }));
        Ok(())
    }

    pub(super) fn add_master(
        &mut self,
        id: MasterId,
        address: &str,
        nonce: [u8; 16],
        replaces: Option<MasterId>,
    ) -> Result<(), Rejection> {
        if self.state.master(id).is_some() {
            return Err(Rejection::MasterExists);
        }
        if let Some(replaced) = replaces {
            self.master_mut(replaced)?.leaves = true;
        }
        let master = Master { id, address: address.to_owned(), nonce: Some(nonce), leaves: false };
        self.state.meta.masters.push(master);
        self.state.meta.masters.sort();
        self.tell(Change::Masters(MastersChange::Added { master: id, replaces }));
        Ok(())
    }

    pub(super) fn remove_master(&mut self, id: MasterId) -> Result<(), Rejection> {
        let others =
            self.state.meta.masters.iter().filter(|master| master.id != id && !master.leaves).count();
        let master = self.master_mut(id)?;
        if others == 0 {
            return Err(Rejection::LastMaster);
        }
        master.leaves = true;
        self.tell(Change::Masters(MastersChange::Removed { master: id }));
        Ok(())
    }

    pub(super) fn move_master(&mut self, id: MasterId, address: &str) -> Result<(), Rejection> {
        let master = self.master_mut(id)?;
        if master.address == address {
            return Err(Rejection::Stale);
        }
        address.clone_into(&mut master.address);
        self.tell(Change::Masters(MastersChange::Moved { master: id }));
        Ok(())
    }

    pub(super) fn forget_master(&mut self, id: MasterId) -> Result<(), Rejection> {
        if !self.master_mut(id)?.leaves {
            return Err(Rejection::Stale);
        }
        self.state.meta.masters.retain(|master| master.id != id);
        // Masters whose log has a lower level do not remember it.
        if self.state.meta.level >= ACCESS_LEVEL {
            self.state.access.keep_master_ids([id]);
            for key in self.state.access.revoke_master(id) {
                self.tell_access(AccessChange::NodeRevoked { key });
            }
        }
        self.tell(Change::Masters(MastersChange::Left { master: id }));
        Ok(())
    }

    fn master_mut(&mut self, id: MasterId) -> Result<&mut Master, Rejection> {
        let mut masters = self.state.meta.masters.iter_mut();
        masters.find(|master| master.id == id).ok_or(Rejection::UnknownMaster)
    }
}
