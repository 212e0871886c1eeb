//! Fits one instance of a resident service on an agent: its reservation, and the volumes that it does not have yet.

use proffer_cluster::{Fit, NewVolume, Short, add, allot};
use proffer_marathon::Spec;

use crate::resident::Vacancy;
use crate::{Actual, Agent, Owner, Pools, Storage};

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
    spec: &'a Spec,
    fit: &Fit<'a>,
    actual: &Actual,
    vacancy: Vacancy,
    agent: &Agent,
    (free, storage): (&Pools, &Storage),
) -> Result<Room, Vec<Short<'a>>> {
    let owner = Owner::new(spec, vacancy.number);
    let (mut free, mut disks, mut ports) = (free.clone(), storage.disks.clone(), Vec::new());
    for (pool, amounts) in storage.reserved.get(&owner.holder()).into_iter().flatten() {
        add(&mut free, pool.clone(), amounts);
        ports.extend(amounts.ports().values().filter_map(|port| u16::try_from(port).ok()));
    }
    let (mut create, mut shorts) = (Vec::new(), Vec::new());
    for claim in spec.claims().filter(|claim| actual.volume(&owner, *claim).is_none()) {
        match allot(fit.accepts, claim, &mut free, &mut disks) {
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
    storage.reserved.remove(&owner.holder());
    Ok(Room { binding: Binding { owner, create }, free, storage, ports })
}
