//! Reports firewall rules that drop container traffic: in the log, and to the masters for `proffer agent explain`.

use proffer_containerizer::{Blocker, Isolation, Options, Watch, watch_firewall};
use proffer_types::agent::firewall::Chain;

use crate::driver::Handle;

/// Masters limit the size of an agent's description.
const CHAINS_MAX: usize = 16;

/// Watches the firewall for as long as the result is kept. `None` if tasks cannot have bridge networks here.
pub(crate) fn watch(options: &Options, driver: Handle) -> Option<Watch> {
    if options.isolation != Isolation::Linux {
        return None;
    }
    let report = move |blockers: &[Blocker]| {
        let chains: Vec<Chain> =
            blockers.iter().map(|it| Chain::new(it.tool, it.family, &it.table, &it.chain)).collect();
        for chain in &chains {
            tracing::warn!("{}; {}", chain.problem(), chain.remedy());
        }
        if blockers.is_empty() {
            tracing::info!("the firewall no longer drops traffic of tasks in bridge networks");
        }
        driver.report_firewall(chains.into_iter().take(CHAINS_MAX).collect());
    };
    // The first task with a bridge network reports what the node lacks.
    let watch = watch_firewall(options.networks(), report);
    watch.inspect_err(|error| tracing::debug!(%error, "the firewall is not watched")).ok()
}
