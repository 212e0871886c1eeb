//! The rules for services with persistent volumes.

use std::collections::BTreeSet;

use super::Rules;
use crate::invalid::quote;
use crate::labels::{BLUE_GREEN, CANARY, ParsedLabels};
use crate::{Claim, Decimal, DiskType, Operator, PathId, UnreachableStrategy, UpgradeStrategy, limits};

/// A field's path and its value.
type Field<'a, T> = (&'a str, T);

impl Rules<'_> {
    /// `at` is the place of the volume. `names` collects what the earlier ones are called.
    pub(super) fn persistent(&mut self, at: &str, id: &PathId, claim: Claim, names: &mut BTreeSet<String>) {
        let name = claim.name(id, u16::MAX);
        if name.len() > limits::VOLUME_NAME_BYTES {
            let (bytes, most) = (name.len(), limits::VOLUME_NAME_BYTES);
            self.refuse(
                at,
                format!("with the service's id, its name has {bytes} bytes; the limit is {most}"),
            );
        } else if !names.insert(name) {
            let path = quote(claim.path);
            self.refuse(at, format!("{path} differs from another persistent volume only in punctuation"));
        }
        let (at, volume) = (format!("{at}/persistent"), claim.persistent);
        self.range(&format!("{at}/size"), volume.size, 1, u32::MAX.into());
        self.require(
            volume.profile_name.is_none() || claim.is_anonymous(),
            &format!("{at}/profileName"),
            r#"disk profiles are not supported; select a disk with "type": "path" and a constraint"#,
        );
        for (key, is_set) in
            [("type", volume.kind == DiskType::Mount), ("maxSize", volume.max_size.is_some())]
        {
            if is_set {
                let message = "does not take a whole disk: the volume has its size, and shares an extra disk";
                self.warnings.add(format!("{}{at}/{key}", self.prefix), message);
            }
        }
        let list = format!("{at}/constraints");
        self.require(
            volume.constraints.is_empty() || volume.kind != DiskType::Root,
            &list,
            r#"select an extra disk, which needs "type": "path""#,
        );
        self.constraints(&list, &volume.constraints, "(2)");
        for (index, constraint) in volume.constraints.iter().enumerate() {
            self.require(
                constraint.field() == "path"
                    && matches!(constraint.operator(), Operator::Like | Operator::Unlike | Operator::Is),
                &format!("{list}({index})"),
                "must compare path, the name of an extra disk, with LIKE, UNLIKE or IS",
            );
        }
    }

    /// Refuses what would start a second task for an instance, or start it away from its volumes.
    pub(super) fn resident(
        &mut self,
        labels: &ParsedLabels,
        upgrade: Field<UpgradeStrategy>,
        unreachable: Field<UnreachableStrategy>,
        accepted: Field<&[String]>,
    ) {
        let over = upgrade.1.maximum_over_capacity;
        if over != Decimal::ZERO {
            let message = format!("got {over}, expected 0.0 because of the persistent volumes");
            self.refuse(&format!("{}/maximumOverCapacity", upgrade.0), message);
        }
        self.require(
            unreachable.1 == UnreachableStrategy::Disabled,
            unreachable.0,
            r#"must be "disabled": an instance with persistent volumes waits for its agent"#,
        );
        self.require(
            !accepted.1.iter().any(|role| role == "slave_public"),
            accepted.0,
            "persistent volumes belong to the service's role, and cannot use the resources of slave_public",
        );
        let policy = labels.settings().deploy;
        for (is_set, label) in [(policy.canary > 0, CANARY), (policy.blue_green, BLUE_GREEN)] {
            let message = "starts additional instances, which a service with persistent volumes cannot have";
            self.require(!is_set, &format!("/labels/{label}"), message);
        }
    }
}
