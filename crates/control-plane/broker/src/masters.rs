//! The commands that change the masters.

use proffer_types::call::{MasterChange, MasterNews};
use proffer_types::command::{AdminId, Command};

/// What an operator asked for.
pub(crate) fn change(call: AdminId, change: MasterChange) -> Command {
    match change {
        MasterChange::FinishUpgrade { level } => Command::Upgrade { call, level },
        MasterChange::Add { master, address, nonce, replaces } => {
            Command::AddMaster { call, master, address, nonce, replaces }
        }
        MasterChange::Remove { master } => Command::RemoveMaster { call, master },
    }
}

/// What the leader noticed.
pub(crate) fn news(news: MasterNews) -> Command {
    match news {
        MasterNews::Moved { master, address } => Command::MoveMaster { master, address },
        MasterNews::Left { master } => Command::ForgetMaster { master },
    }
}
