//! Changes of reservations and volumes, checked one after another before any of them is committed.

use std::collections::{BTreeMap, BTreeSet};

use proffer_types::claim::{Claims, Conversion};
use proffer_types::command::Refusal;
use proffer_types::limits::{CLAIMS_BYTES_MAX, CLAIMS_MAX, VOLUME_BYTES_MIN};
use proffer_types::resources::AMOUNT_MAX;
use proffer_types::volume::{Labels, NewVolume, PersistentVolume, VolumeInfo, VolumeState, check_labels};
use proffer_types::{
    Agent, AgentId, Attribution, ClusterTime, FrameworkId, Quantities, Resources, Role, VolumeName, features,
};

use crate::Registry;

/// What a draft changes.
#[derive(Default)]
pub(crate) struct Edits {
    /// The new claims of the agents that change.
    pub(crate) claims: BTreeMap<AgentId, Claims>,
    /// A lost volume whose record goes.
    pub(crate) forgotten: Option<VolumeName>,
    /// How many ids it has used, after the registry's last.
    pub(crate) minted: u64,
}

/// One change on one agent: `from` becomes `to`.
pub(crate) struct Edit {
    pub(crate) from: Resources,
    pub(crate) to: Resources,
    /// A record that is new or changes.
    pub(super) volume: Option<PersistentVolume>,
}

/// The claims as they would be after the edits so far.
pub(crate) struct Draft<'s> {
    pub(super) state: &'s Registry,
    creator: Option<FrameworkId>,
    pub(super) now: ClusterTime,
    wall_ms: u64,
    /// Computed once, because it reads all agents.
    recovering: std::cell::OnceCell<bool>,
    pub(super) pool: std::cell::OnceCell<super::guarantees::Pool>,
    created: BTreeSet<VolumeName>,
    pub(crate) edits: Edits,
}

pub(super) fn disk(attribution: &Attribution, bytes: u64) -> Resources {
    Resources::of(attribution.clone(), Quantities::scalars(0, 0, bytes, 0))
}

pub(super) fn require(holds: bool, refusal: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(refusal) }
}

impl<'s> Draft<'s> {
    pub(crate) fn new(
        state: &'s Registry,
        creator: Option<FrameworkId>,
        now: ClusterTime,
        wall_ms: u64,
    ) -> Self {
        let (recovering, pool, created, edits) = Default::default();
        Self { state, creator, now, wall_ms, recovering, pool, created, edits }
    }

    pub(crate) fn claims<'a>(&'a self, agent: &'a Agent) -> &'a Claims {
        self.edits.claims.get(&agent.id).unwrap_or(&agent.claims)
    }

    /// What a framework's operation would do with `offered`. `mounted` are the volumes of the call's earlier tasks.
    pub(crate) fn convert(
        &self,
        agent: &Agent,
        (role, offered): (&Role, &Resources),
        mounted: &BTreeSet<VolumeName>,
        conversion: &Conversion,
    ) -> Result<Edit, Refusal> {
        let existing = |name: &VolumeName| {
            require(name.role() == role, Refusal::OtherRole)?;
            self.claims(agent).volume(name).ok_or_else(|| self.why_absent(name))
        };
        match conversion {
            Conversion::Reserve { resources, labels } => reserve(resources.clone(), role, labels),
            Conversion::Unreserve { resources } => {
                let edit = unreserve(resources.clone())?;
                let is_own = resources.entries().iter().all(|entry| entry.attribution.role() == Some(role));
                require(is_own, Refusal::OtherRole).map(|()| edit)
            }
            Conversion::Create { volume, from } => {
                require(volume.name.role() == role, Refusal::OtherRole)?;
                self.check_new(volume, false)?;
                self.create(agent, volume, from, VolumeState::Creating)
            }
            Conversion::Grow { name, bytes } => self.grow(existing(name)?, *bytes, offered, false),
            Conversion::Destroy { name } => {
                let volume = existing(name)?;
                require(!mounted.contains(name), Refusal::InUse)?;
                self.destroy(volume)
            }
        }
    }

    /// Why a volume is not among an agent's resources.
    pub(crate) fn why_absent(&self, name: &VolumeName) -> Refusal {
        match self.state.volume(name) {
            Some(volume) if volume.state.holds_disk() => Refusal::NotOffered,
            Some(_) => Refusal::VolumeUnavailable,
            None => Refusal::UnknownVolume,
        }
    }

    /// Checks a new volume's description and name. Only a restore brings data, so only it may replace a record.
    pub(super) fn check_new(&self, volume: &NewVolume, restore: bool) -> Result<(), Refusal> {
        let is_valid =
            (VOLUME_BYTES_MIN..=AMOUNT_MAX).contains(&volume.bytes) && check_labels(&volume.labels).is_ok();
        require(is_valid, Refusal::InvalidOperation)?;
        let mut others =
            self.state.volumes_named(&volume.name).filter(|other| !(restore && is_replaceable(other)));
        match others.next() {
            Some(other) if other.state == VolumeState::Unclaimed => return Err(Refusal::VolumeUnclaimed),
            other => require(other.is_none() && !self.created.contains(&volume.name), Refusal::VolumeExists)?,
        }
        require(
            restore || !self.recovering.get_or_init(|| self.state.is_recovering(self.now)),
            Refusal::Recovering,
        )
    }

    pub(super) fn create(
        &self,
        agent: &Agent,
        volume: &NewVolume,
        from: &Attribution,
        state: VolumeState,
    ) -> Result<Edit, Refusal> {
        let NewVolume { name, bytes, shared, labels } = volume.clone();
        let uid = self.state.meta.last_id + self.edits.minted + 1;
        self.claim(
            agent,
            VolumeInfo { name, uid, bytes, disk: from.disk_name().into(), shared, labels },
            from,
            state,
        )
    }

    /// Gives a volume its disk space.
    pub(super) fn claim(
        &self,
        agent: &Agent,
        info: VolumeInfo,
        from: &Attribution,
        state: VolumeState,
    ) -> Result<Edit, Refusal> {
        require(agent.info.features.contains(features::PERSISTENT_VOLUMES), Refusal::FeatureUnknown)?;
        require(!from.is_volume(), Refusal::InvalidOperation)?;
        require(self.state.volume_move(&info.name).is_none(), Refusal::VolumeExists)?;
        require(!self.state.is_being_deleted(agent, self.now), Refusal::AgentUnavailable)?;
        let owns_reservation = from.role() != Some(info.name.role());
        let reservation = match owns_reservation {
            true => from.reserve(info.name.role(), &Labels::new()).ok_or(Refusal::OtherRole)?,
            false => from.clone(),
        };
        let (from, creator, created_wall_ms) = (disk(from, info.bytes), self.creator, self.wall_ms);
        let volume = PersistentVolume {
            info,
            agent: agent.id,
            state,
            reservation,
            owns_reservation,
            creator,
            created_wall_ms,
        };
        Ok(Edit { from, to: volume.resources(), volume: Some(volume) })
    }

    /// The added space comes from the volume's reservation, or from what that was made of, whichever `pool` has.
    pub(super) fn grow(
        &self,
        volume: &PersistentVolume,
        bytes: u64,
        pool: &Resources,
        may_be_held: bool,
    ) -> Result<Edit, Refusal> {
        require((volume.info.bytes..=AMOUNT_MAX).contains(&bytes), Refusal::InvalidOperation)?;
        require(volume.is_usable() && !self.state.is_moving(volume), Refusal::VolumeUnavailable)?;
        let is_held = !volume.info.shared && self.state.volume_users(volume).next().is_some();
        require(may_be_held || !is_held, Refusal::InUse)?;
        let mut sources: Vec<Attribution> =
            [Some(volume.reservation.clone()), volume.reservation.unreserve()]
                .into_iter()
                .flatten()
                .collect();
        if volume.owns_reservation {
            sources.reverse();
        }
        let mut spaces = sources.iter().map(|source| disk(source, bytes - volume.info.bytes));
        let added = spaces.find(|space| pool.contains(space)).ok_or(Refusal::NotOffered)?;
        let from = volume.resources().checked_add(&added).map_err(|_| Refusal::InvalidOperation)?;
        let mut grown = volume.clone();
        grown.info.bytes = bytes;
        Ok(Edit { from, to: grown.resources(), volume: Some(grown) })
    }

    /// The disk space is free at once. The name stays taken until the agent has deleted the data.
    pub(super) fn destroy(&self, volume: &PersistentVolume) -> Result<Edit, Refusal> {
        require(!self.state.is_moving(volume), Refusal::VolumeUnavailable)?;
        self.release(volume)
    }

    pub(super) fn release(&self, volume: &PersistentVolume) -> Result<Edit, Refusal> {
        require(self.state.volume_users(volume).next().is_none(), Refusal::InUse).map(|()| deletion(volume))
    }

    /// The agent's claims after an edit, unless they exceed a limit.
    pub(crate) fn preview(&self, agent: &Agent, edit: &Edit) -> Result<Claims, Refusal> {
        let before = self.claims(agent);
        let mut claims = before.clone();
        let is_reservation = |attribution: &Attribution| attribution.is_dynamic() && !attribution.is_volume();
        for entry in edit.from.filter(is_reservation).entries() {
            let reservation = claims.reservations.entry(entry.attribution.clone()).or_default();
            reservation.quantities = reservation.quantities.without(&entry.quantities);
        }
        for entry in edit.to.filter(is_reservation).entries() {
            let reservation = claims.reservations.entry(entry.attribution.clone()).or_default();
            // Space that a destroyed volume returns does not make the reservation somebody else's.
            if edit.volume.is_none() || reservation.quantities.is_empty() {
                reservation.creator = edit.volume.as_ref().map_or(self.creator, |volume| volume.creator);
            }
            reservation.quantities = reservation.quantities.saturating_add(&entry.quantities);
        }
        claims.reservations.retain(|_, reservation| !reservation.quantities.is_empty());
        if let Some(volume) = &edit.volume {
            match claims.volumes.binary_search_by(|other| other.info.key().cmp(&volume.info.key())) {
                Ok(at) => claims.volumes[at] = volume.clone(),
                Err(at) => claims.volumes.insert(at, volume.clone()),
            }
        }
        // Destroying must always be possible, even if the returned space is one more reservation.
        let destroys = edit.volume.as_ref().is_some_and(|volume| volume.state == VolumeState::Destroying);
        let limits = [CLAIMS_MAX, CLAIMS_MAX, CLAIMS_BYTES_MAX];
        let team = edit.to.entries().iter().find_map(|entry| entry.attribution.role()).map(Role::team);
        let own = |at: usize| size(&claims, |role| Some(role.team()) == team)[at];
        let sizes = size(&claims, |_| true).into_iter().zip(size(before, |_| true)).enumerate();
        let fits = sizes
            .into_iter()
            .all(|(at, (now, was))| now <= was || self.state.has_room(limits[at], now, || own(at)));
        require(fits || destroys, Refusal::TooManyClaims).map(|()| claims)
    }

    /// Adds an edit with its [`preview`](Self::preview).
    pub(crate) fn keep(&mut self, agent: AgentId, edit: Edit, claims: Claims) {
        let is_new = |volume: &PersistentVolume| {
            let known =
                self.state.volumes_named(&volume.info.name).any(|other| other.info.uid == volume.info.uid);
            !known && !self.created.contains(&volume.info.name)
        };
        if let Some(volume) = edit.volume.filter(is_new) {
            self.edits.minted += 1;
            self.created.insert(volume.info.name);
        }
        self.edits.claims.insert(agent, claims);
    }
}

pub(super) fn deletion(volume: &PersistentVolume) -> Edit {
    let parent = volume.reservation.unreserve().filter(|_| volume.owns_reservation);
    let bytes = if volume.state.holds_disk() { volume.info.bytes } else { 0 };
    Edit {
        from: volume.resources(),
        to: disk(parent.as_ref().unwrap_or(&volume.reservation), bytes),
        volume: Some(PersistentVolume { state: VolumeState::Destroying, ..volume.clone() }),
    }
}

/// Whether a restore or an adoption may take the place of this record.
pub(super) fn is_replaceable(volume: &PersistentVolume) -> bool {
    matches!(volume.state, VolumeState::Lost | VolumeState::Missing)
}

pub(super) fn reserve(from: Resources, role: &Role, labels: &Labels) -> Result<Edit, Refusal> {
    require(!from.is_empty() && check_labels(labels).is_ok(), Refusal::InvalidOperation)?;
    let to = from.reserve(role, labels).ok_or(Refusal::InvalidOperation)?;
    Ok(Edit { from, to, volume: None })
}

pub(super) fn unreserve(from: Resources) -> Result<Edit, Refusal> {
    let to = from.unreserve().filter(|to| !to.is_empty()).ok_or(Refusal::NotReserved)?;
    Ok(Edit { from, to, volume: None })
}

/// The numbers of reservations and of claimed volumes, and the bytes of text that an offer of them repeats, in
/// the roles that are `counted`.
fn size(claims: &Claims, counted: impl Fn(&Role) -> bool) -> [usize; 3] {
    fn text(attribution: &Attribution) -> usize {
        let Some(parts) = attribution.parts() else { return 0 };
        let labels = parts.dynamic.iter().flatten().map(|(key, value)| key.len() + value.len() + 8);
        let roles = parts.reservation.iter().map(|role| role.as_str().len() + 4);
        labels.chain(roles).sum::<usize>() + attribution.disk_name().len()
    }
    let kinds = |amounts: &Quantities| {
        let custom = amounts
            .custom()
            .map_or(0, |custom| custom.scalars.len() + custom.ranges.len() + custom.sets.len());
        amounts.scalar_array().iter().filter(|amount| **amount > 0).count()
            + usize::from(!amounts.ports().is_empty())
            + custom
    };
    let volumes = || {
        claims
            .with_copies()
            .filter(|volume| volume.state != VolumeState::Unclaimed && counted(volume.info.name.role()))
    };
    let reservations = || claims.reservations.iter().filter(|(given, _)| given.role().is_some_and(&counted));
    let reserved = reservations().map(|(given, reservation)| text(given) * kinds(&reservation.quantities));
    let named = volumes().map(|volume| text(&volume.reservation) + volume.info.name.name().len());
    [reservations().count(), volumes().count(), reserved.chain(named).sum()]
}
