//! Converts between the cluster's resources and the planner's pools, and makes the reservations and volumes of
//! resident instances. No I/O.

use std::collections::BTreeMap;

use proffer_client::{Conversion, Labels, NewVolume};
use proffer_deployments::{Amounts, Binding, Chore, Owner, Pools, Storage};
use proffer_marathon::PathId;
use proffer_types::resources::ScalarKind;
use proffer_types::{Attribution, Quantities, Ranges, Resources, Role};

/// The label that says whose a reservation is, as in `service:shop_db.0`.
pub(crate) const OWNER: &str = "proffer-owner";

fn labels(owner: &Owner) -> Labels {
    [(OWNER.to_owned(), format!("service:{}.{}", owner.service.safe(), owner.number))].into()
}

/// The instance that a reservation with these labels belongs to.
fn owner(role: &str, given: &Labels) -> Option<Owner> {
    let (safe, number) = given.get(OWNER)?.strip_prefix("service:")?.rsplit_once('.')?;
    let owner =
        Owner { service: PathId::from_safe(safe).ok()?, role: role.into(), number: number.parse().ok()? };
    (labels(&owner) == *given).then_some(owner)
}

fn pool(attribution: &Attribution) -> &str {
    attribution.role().map_or("*", Role::as_str)
}

fn add(pools: &mut Pools, attribution: &Attribution, quantities: &Quantities) {
    let port = |number: u64| u16::try_from(number).unwrap_or(u16::MAX);
    pools.entry(pool(attribution).to_owned()).or_default().add(&Amounts {
        milli_cpus: quantities.scalar(ScalarKind::Cpus),
        mem_bytes: quantities.scalar(ScalarKind::Memory),
        disk_bytes: quantities.scalar(ScalarKind::Disk),
        ports: quantities.ports().iter().map(|(first, last)| (port(first), port(last))).collect(),
    });
}

/// What any task may use, by the role that it is reserved for.
pub(crate) fn pools(resources: &Resources) -> Pools {
    let mut pools = Pools::new();
    for entry in resources.entries().iter().filter(|entry| entry.attribution.is_interchangeable()) {
        add(&mut pools, &entry.attribution, &entry.quantities);
    }
    pools
}

/// The extra disks and the reservations of instances.
pub(crate) fn storage(resources: &Resources) -> Storage {
    let (mut disks, mut reserved) = (BTreeMap::new(), BTreeMap::new());
    for entry in resources.entries().iter().filter(|entry| !entry.attribution.is_volume()) {
        let (attribution, disk) = (&entry.attribution, entry.attribution.disk_name());
        match attribution.labels().zip(attribution.unreserve()) {
            Some((labels, source)) if disk.is_empty() => {
                if let Some(owner) = owner(pool(attribution), labels) {
                    add(reserved.entry(owner).or_default(), &source, &entry.quantities);
                }
            }
            None if !disk.is_empty() => {
                add(disks.entry(disk.to_owned()).or_default(), attribution, &entry.quantities)
            }
            _ => {}
        }
    }
    Storage { disks, reserved }
}

/// What is left of an offer while its Accept is put together.
#[derive(Clone, Debug)]
pub(crate) struct Stock {
    pub(crate) role: Role,
    pub(crate) free: Resources,
}

impl Stock {
    /// Removes what the planner has chosen for a task.
    fn take(&mut self, chosen: &Pools) -> Result<Resources, String> {
        let mut taken = Resources::new();
        for (role, amounts) in chosen {
            let ports = amounts.ports.iter().map(|&(first, last)| (u64::from(first), u64::from(last)));
            let wanted = Quantities::scalars(amounts.milli_cpus, amounts.mem_bytes, amounts.disk_bytes, 0)
                .with_ports(Ranges::new("ports", ports).map_err(|error| error.to_string())?);
            let part = self.free.filter(|attribution| pool(attribution) == role).draw(&wanted.into());
            taken.add(&part.ok_or("the offer lacks the resources")?).map_err(|error| error.to_string())?;
        }
        self.free.sub(&taken).map_err(|error| error.to_string())?;
        Ok(taken)
    }

    /// The resources of each task of an instance, and the conversions that must precede its launch.
    pub(crate) fn launch<'a>(
        &mut self,
        binding: Option<&Binding>,
        tasks: impl Iterator<Item = &'a Pools>,
    ) -> Result<(Vec<Resources>, Vec<Conversion>), String> {
        let Some(Binding { owner, create }) = binding else {
            return Ok((tasks.map(|task| self.take(task)).collect::<Result<_, _>>()?, Vec::new()));
        };
        let labels = labels(owner);
        let held = self.release(owner).unwrap_or_default();
        let mut conversions =
            create.iter().map(|volume| self.create(volume)).collect::<Result<Vec<_>, _>>()?;
        let (mut drawn, mut reserved) = (Resources::new(), Vec::new());
        for task in tasks {
            let own = self.take(task)?;
            drawn.add(&own).map_err(|error| error.to_string())?;
            reserved.push(own.reserve(&self.role, &labels).ok_or("the resources cannot be reserved")?);
        }
        if held.unreserve().as_ref() != Some(&drawn) {
            conversions.splice(..0, (!held.is_empty()).then_some(Conversion::Unreserve { resources: held }));
            conversions.push(Conversion::Reserve { resources: drawn, labels });
        }
        Ok((reserved, conversions))
    }

    /// Makes the reservation of an instance free, and returns what it was.
    fn release(&mut self, owner: &Owner) -> Option<Resources> {
        let held = self.free.labelled(&labels(owner)).filter(|it| it.disk_name().is_empty());
        self.free = self.free.checked_sub(&held).ok()?.checked_add(&held.unreserve()?).ok()?;
        Some(held).filter(|held| !held.is_empty())
    }

    fn create(&mut self, volume: &proffer_deployments::NewVolume) -> Result<Conversion, String> {
        let (bytes, disk) = (volume.bytes, volume.disk.as_deref().unwrap_or_default());
        let from = self.free.filter(|attribution| pool(attribution) == volume.pool).disk_for(
            &self.role,
            Some(disk),
            bytes,
        );
        let from =
            from.ok_or_else(|| format!("no single reservation has room for the volume {}", volume.name))?;
        let space = Resources::of(from.clone(), Quantities::scalars(0, 0, bytes, 0));
        self.free.sub(&space).map_err(|error| error.to_string())?;
        let name = volume.name.parse().map_err(|error| format!("invalid volume name: {error}"))?;
        Ok(Conversion::Create {
            volume: NewVolume { name, bytes, shared: volume.shared, labels: Labels::new() },
            from,
        })
    }

    /// The conversion that does a chore, if the offer has its subject.
    pub(crate) fn tidy(&mut self, chore: &Chore) -> Option<Conversion> {
        match &chore.destroy {
            _ if chore.owner.role != self.role.as_str() => None,
            None => self.release(&chore.owner).map(|resources| Conversion::Unreserve { resources }),
            Some(name) => {
                let name = name.parse().ok()?;
                self.free.volume(&name).is_some().then_some(Conversion::Destroy { name })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_is_made_once_and_is_hidden_from_other_services() {
        let role = Role::new("db").unwrap();
        let owner = Owner { service: "/db/pg".parse().unwrap(), role: "db".into(), number: 2 };
        let plain = Resources::parse("cpus:1;cpus(db):1;mem:1GiB;ports:[31000-31009]").unwrap();
        let offer = plain.checked_add(&Resources::extra_disk("ssd", 8 << 20)).unwrap();
        let wanted = pools(&Resources::parse("cpus:0.5;cpus(db):1;mem:64MiB;ports:[31003-31003]").unwrap());
        let (name, disk) = ("db/db_pg.2.data".into(), Some("ssd".into()));
        let volume =
            proffer_deployments::NewVolume { name, bytes: 1 << 20, shared: false, disk, pool: "*".into() };
        let launch = |free: &Resources, create, wanted: &Pools| {
            let binding = Binding { owner: owner.clone(), create };
            Stock { role: role.clone(), free: free.clone() }
                .launch(Some(&binding), [wanted].into_iter())
                .unwrap()
        };

        let (tasks, first) = launch(&offer, vec![volume], &wanted);
        let [Conversion::Create { from, .. }, Conversion::Reserve { resources, .. }] = &first[..] else {
            panic!("{first:?}")
        };
        assert_eq!(from.disk_name(), "ssd");
        let later = offer.checked_sub(resources).unwrap().checked_add(&tasks[0]).unwrap();
        assert_eq!(storage(&later).reserved, [(owner.clone(), wanted.clone())].into());
        assert_eq!(pools(&later), pools(&plain.checked_sub(resources).unwrap()));
        assert_eq!(launch(&later, Vec::new(), &wanted), (tasks, Vec::new()));
        let (_, resized) = launch(&later, Vec::new(), &pools(&plain));
        assert!(
            matches!(resized[..], [Conversion::Unreserve { .. }, Conversion::Reserve { .. }]),
            "{resized:?}"
        );
    }
}
