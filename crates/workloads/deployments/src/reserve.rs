//! Fits one instance of a resident service on an agent: its reservation, and the volumes that it does not have yet.

use proffer_marathon::{Claim, Spec};

use crate::fit::{Fit, Short};
use crate::resident::Vacancy;
use crate::{Actual, Agent, Owner, Pools, Storage};

/// A volume to create.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewVolume {
    /// `ROLE/NAME`.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// Whether several tasks mount it.
    pub shared: bool,
    /// The extra disk; `None` for the work directory's.
    pub disk: Option<String>,
    /// The pool that its space is taken from.
    pub pool: String,
}

/// What a launch of a resident instance needs first. The resources of its tasks become its reservation, in place of
/// the one that the offer has for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Binding {
    /// The instance.
    pub owner: Owner,
    /// The volumes that do not exist yet.
    pub create: Vec<NewVolume>,
}

/// An instance that fits, and what is free once it has its volumes and has given up its reservation.
pub(crate) struct Room {
    pub binding: Binding,
    pub free: Pools,
    pub storage: Storage,
    /// The ports that it had.
    pub ports: Vec<u16>,
}

/// Finds room for `vacancy` in what `agent` has free, or says what is short.
pub(crate) fn room<'a>(
    fit: &Fit<'a>,
    actual: &Actual,
    vacancy: Vacancy,
    agent: &Agent,
    (free, storage): (&Pools, &Storage),
) -> Result<Room, Vec<Short<'a>>> {
    let (spec, owner) = (fit.spec, Owner::new(fit.spec, vacancy.number));
    let (mut free, mut disks, mut ports) = (free.clone(), storage.disks.clone(), Vec::new());
    for (pool, amounts) in storage.reserved.get(&owner).into_iter().flatten() {
        free.entry(pool.clone()).or_default().add(amounts);
        ports.extend(amounts.ports.iter().flat_map(|&(low, high)| low..=high));
    }
    let (mut create, mut shorts) = (Vec::new(), Vec::new());
    for claim in spec.claims().filter(|claim| actual.volume(&owner, *claim).is_none()) {
        let extra = disks.iter_mut().map(|(name, pools)| (Some(name.as_str()), pools));
        match allot(spec, claim, extra.chain([(None, &mut free)])) {
            Some((disk, pool)) => create.push(NewVolume {
                name: owner.volume(claim),
                bytes: claim.bytes(),
                shared: spec.shares(claim),
                disk,
                pool,
            }),
            None => shorts.push(Short::Volume(claim)),
        }
    }
    // Constraints choose an agent only once. Afterwards the data does.
    let counts =
        |short: &Short| vacancy.home.is_none() || !matches!(short, Short::Value(_) | Short::Spread(_));
    shorts.splice(..0, fit.lacks(agent, &free).into_iter().filter(counts));
    if !shorts.is_empty() {
        return Err(shorts);
    }
    let mut storage = Storage { disks, reserved: storage.reserved.clone() };
    storage.reserved.remove(&owner);
    Ok(Room { binding: Binding { owner, create }, free, storage, ports })
}

/// Takes a volume's space from the disk that has the most. Reservations go first, as for other resources.
fn allot<'a>(
    spec: &Spec,
    claim: Claim,
    disks: impl Iterator<Item = (Option<&'a str>, &'a mut Pools)>,
) -> Option<(Option<String>, String)> {
    let pools = disks.filter(|(disk, _)| claim.allows(*disk));
    let parts = pools.flat_map(|(disk, pools)| pools.iter_mut().map(move |(pool, part)| (disk, pool, part)));
    let usable = parts.filter(|(_, pool, part)| spec.accepts(pool) && part.disk_bytes >= claim.bytes());
    let (disk, pool, part) = usable.max_by_key(|(_, pool, part)| (*pool != "*", part.disk_bytes))?;
    part.disk_bytes -= claim.bytes();
    Some((disk.map(Into::into), pool.clone()))
}
