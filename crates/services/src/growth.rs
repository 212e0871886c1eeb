//! Grows the volumes that have no stated size, within their agent's disk and their role's limit.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_client::AdminClient;
use proffer_client::orders::GrowVolumeRequest;
use proffer_client::volumes::{Volume, VolumeFilter};
use proffer_cluster::{Accepts, AgentId, Usable, quantities};
use proffer_marathon::Claim;
use proffer_marathon::status::Cause;
use proffer_types::Role;
use tokio::time::{Instant, sleep};

use crate::{Services, quota};

const PERIOD: Duration = Duration::from_secs(2);
const STEP_MIN: u64 = 32 << 20;
/// What a fast disk takes between two reports of its agent.
const HEADROOM: u64 = 8 << 30;
/// Headroom is unused space, so each volume gets at most this fraction of what is available.
const HEADROOM_SHARE: u64 = 8;

pub(crate) async fn run(admin: AdminClient, services: Services) -> std::convert::Infallible {
    let mut took = Duration::ZERO;
    loop {
        sleep((took * 5).clamp(PERIOD, PERIOD * 5)).await;
        let began = Instant::now();
        Box::pin(review(&admin, &services)).await;
        took = began.elapsed();
    }
}

async fn review(admin: &AdminClient, services: &Services) {
    let (view, jobs) = (services.view(), services.jobs.snapshots.borrow().clone());
    let mut growing = BTreeSet::new();
    for spec in view.desired.tree().services().values().map(|it| &it.spec).chain(jobs.jobs.specs()) {
        growing.extend(spec.mounts().filter(|(_, mount)| mount.grows).map(|(name, _)| name));
        for claim in spec.claims().filter(Claim::is_anonymous) {
            growing.extend(view.actual.volumes(spec.id()).map(|(owner, _)| owner.volume(claim)));
        }
    }
    if growing.is_empty() {
        return;
    }
    let mut taken = std::collections::BTreeMap::new();
    for volume in admin.volumes(&VolumeFilter::default()).await.unwrap_or_default() {
        let Some(agent) = view
            .actual
            .agent(AgentId(volume.agent_id))
            .filter(|it| growing.contains(&volume.name) && it.volumes.contains(&volume.name))
        else {
            continue;
        };
        let taken = taken.entry(agent.id).or_insert(0);
        let free = agent.space(Some(volume.disk.as_str()).filter(|it| !it.is_empty())).saturating_sub(*taken);
        let (mut extra, share) = step(&volume, free, Usable(Accepts::UNRESERVED, &agent.total).scalars()[2]);
        let role = Role::new(&volume.role).unwrap_or_default();
        while extra >= STEP_MIN
            && quota::ask(admin, &(role.clone(), quantities([0, 0, extra * share, 0])))
                .await
                .is_some_and(|it| it.cause == Cause::Limit)
        {
            extra /= 4;
        }
        // Near the role's limit, headroom would otherwise take the rest in small steps.
        let unused = volume.size_bytes.saturating_sub(volume.used_bytes.unwrap_or(0));
        if extra < STEP_MIN || (share > 1 && extra < unused) {
            continue;
        }
        let (name, size_bytes) = (volume.name, volume.size_bytes + (extra >> 20 << 20));
        match admin.order(GrowVolumeRequest { call: None, name: name.clone(), size_bytes }).await {
            Ok(_) => *taken += extra,
            Err(error) => tracing::debug!(%error, name, "cannot grow a volume"),
        }
    }
}

/// The bytes to add, and how many times as much the role's limit must allow.
fn step(volume: &Volume, free: u64, total: u64) -> (u64, u64) {
    let (size, used) = (volume.size_bytes, volume.used_bytes.unwrap_or(0));
    if used > size / 10 * 7 {
        return (used.saturating_mul(2).saturating_sub(size).max(STEP_MIN).min(free), 1);
    }
    // Only an enforced size can fail a burst of writes. Half of the disk stays for real needs.
    let headroom = HEADROOM.min(free.saturating_sub(total / 2) / HEADROOM_SHARE);
    let is_short = volume.size_enforced == Some(true) && size - used < headroom / 2;
    (if is_short { used + headroom - size } else { 0 }, HEADROOM_SHARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_grows_ahead_of_its_use_and_leaves_the_disk_to_others() {
        for (size, used, is_enforced, free, expected) in [
            (1u64, 0u64, false, 400u64, 0u64),
            (1, 3, false, 400, 5),
            (1, 0, true, 400, 7),
            (8, 1, true, 400, 0),
            (1, 0, true, 200, 0),
            (10, 9, true, 3, 3),
        ] {
            let volume = Volume {
                size_bytes: size << 30,
                used_bytes: Some(used << 30),
                size_enforced: Some(is_enforced),
                ..Volume::default()
            };
            assert_eq!(step(&volume, free << 30, 400 << 30).0, expected << 30, "{size} {used} {free}");
        }
    }
}
