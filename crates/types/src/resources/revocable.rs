//! Revocable resources: CPU and memory that is allocated to one task and lent to another while it is idle.

use super::{Attribution, AttributionParts, Quantities, Resources, ScalarKind};

impl Attribution {
    /// Unreserved and revocable.
    pub fn revocable() -> Self {
        AttributionParts { revocable: true, ..Default::default() }.into()
    }
}

impl Resources {
    /// Revocable CPU and memory.
    pub fn revocable(cpus_milli: u64, memory_bytes: u64) -> Self {
        Self::of(Attribution::revocable(), Quantities::scalars(cpus_milli, memory_bytes, 0, 0))
    }

    /// Whether any of it is revocable. A task that holds such resources can be evicted.
    pub fn has_revocable(&self) -> bool {
        self.entries.iter().any(|entry| entry.attribution.is_revocable())
    }

    /// The revocable amounts.
    pub fn revocable_part(&self) -> Self {
        self.filter(Attribution::is_revocable)
    }

    /// What counts against an agent's total and a role's quota.
    pub fn without_revocable(&self) -> Self {
        self.filter(|attribution| !attribution.is_revocable())
    }

    /// The same amounts, with the unreserved CPU and memory made revocable.
    pub fn as_revocable(&self) -> Self {
        let plain = self.unreserved_part().cloned().unwrap_or_default();
        let (cpus, memory) = (plain.scalar(ScalarKind::Cpus), plain.scalar(ScalarKind::Memory));
        let rest = self.checked_sub(&Quantities::scalars(cpus, memory, 0, 0).into());
        rest.and_then(|rest| rest.checked_add(&Self::revocable(cpus, memory)))
            .unwrap_or_else(|_| self.clone())
    }

    /// Checks the revocable part of a task's resources.
    ///
    /// # Errors
    /// The rule that it breaks.
    pub fn check_revocable(&self) -> Result<(), &'static str> {
        if !self.has_revocable() {
            return Ok(());
        }
        let (revocable, regular) = (self.revocable_part(), self.without_revocable());
        if revocable != Self::revocable(revocable.cpus_milli(), revocable.memory_bytes()) {
            return Err("only unreserved cpus and mem can be revocable");
        }
        let is_mixed = |kind| revocable.scalar(kind) > 0 && regular.scalar(kind) > 0;
        match is_mixed(ScalarKind::Cpus) || is_mixed(ScalarKind::Memory) {
            true => Err("a task cannot hold one kind both as revocable and as regular"),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn r(text: &str) -> Resources {
        Resources::parse(text).expect(text)
    }

    #[test]
    fn only_cpus_and_memory_become_revocable() {
        let task = r("cpus:1;mem:1MiB;disk:1GiB;ports:[1]").as_revocable();
        assert_eq!(task.revocable_part(), Resources::revocable(1_000, 1 << 20));
        assert_eq!(task.without_revocable(), r("disk:1GiB;ports:[1]"));
        assert_eq!(task.check_revocable(), Ok(()));
        assert_eq!(task.draw(&r("cpus:1")), None, "a regular task never gets revocable resources");
    }

    #[test]
    fn a_kind_is_revocable_or_regular() {
        let with = |regular| Resources::revocable(1_000, 0).checked_add(&r(regular)).unwrap();
        assert_eq!(with("mem:1MiB").check_revocable(), Ok(()));
        assert!(with("cpus:1;mem:1MiB").check_revocable().is_err());
        let disk = Resources::of(Attribution::revocable(), Quantities::scalars(0, 0, 1, 0));
        assert!(disk.check_revocable().is_err());
    }
}
