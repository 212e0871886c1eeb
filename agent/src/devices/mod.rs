//! The node's devices: found in CDI specs, watched, and put into containers. The core decides which launch has which.

mod apply;
mod cdi;
mod check;
mod files;
mod gang;
pub(crate) mod linker_cache;
mod scan;
mod settings;
#[cfg(test)]
mod tests;

use std::time::Duration;

use anyhow::{Result, bail};
use proffer_types::Resources;
use proffer_types::resources::milli;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::core::{Inventory, device_amount};
use crate::driver::Handle;

pub(crate) use apply::with_devices;
pub(crate) use scan::Scanner;
pub(crate) use settings::{Settings, read_resources};

const SCAN_PERIOD: Duration = Duration::from_secs(10);

/// Checks that the configured resources have no more devices than the specs. Those that are unusable count, so that a broken
/// driver does not keep the agent from starting.
pub(crate) fn check_counts(inventory: &Inventory, configured: &Resources) -> Result<()> {
    for problem in &inventory.problems {
        tracing::warn!("{problem}");
    }
    for (name, pool) in &inventory.pools {
        let (declared, found) = (device_amount(configured, name), pool.devices.len() as u64);
        if declared > found * 1_000 || !declared.is_multiple_of(1_000) {
            let causes: String =
                inventory.problems.iter().flat_map(|problem| [". ", problem.as_str()]).collect();
            bail!(
                "resources: {name} is {}, but must be a whole number of at most the {found} devices in the CDI specs: lower \
                 it, or omit it to offer all{causes}",
                milli(declared)
            );
        }
    }
    Ok(())
}

/// Scans periodically and after each check, and reports what differs from `known`.
pub(crate) async fn watch(mut scanner: Scanner, mut known: Inventory, driver: Handle) {
    let (checked, mut results) = mpsc::channel(1);
    if let Some(command) = scanner.settings.check.clone() {
        tokio::spawn(check::repeat(command, checked));
    }
    loop {
        let result = tokio::select! {
            Some(result) = results.recv() => Some(result),
            () = sleep(SCAN_PERIOD) => None,
        };
        let scan = tokio::task::spawn_blocking(move || {
            if let Some(result) = result {
                scanner.on_check(result);
            }
            let inventory = scanner.scan();
            (scanner, inventory)
        });
        let Ok((returned, inventory)) = scan.await else { return };
        scanner = returned;
        if inventory != known {
            tracing::info!("the node's devices have changed");
            for problem in inventory.problems.iter().filter(|new| !known.problems.contains(new)) {
                tracing::warn!("{problem}");
            }
            known = inventory.clone();
            driver.report_devices(inventory).await;
        }
    }
}
