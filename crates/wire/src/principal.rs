//! Grants in the public API, and the identity of a caller as a master passes it on to a framework.

use proffer_types::record::{Grant, GrantExpression, Rights};
use proffer_types::{Caller, CallerKind};

use crate::access::v1 as access;
use crate::proxy::v1::Principal;

impl access::Grant {
    /// Modifiers are part of the policy, because release 0.4 rejects an unknown policy but would skip an unknown field.
    #[doc(hidden)]
    pub fn from_record(grant: &Grant) -> Self {
        Self { policy: grant.policy_text(), roles: grant.roles.to_string(), users: grant.users.clone() }
    }

    /// Fails for a policy or a modifier that this version does not know.
    #[doc(hidden)]
    pub fn to_record(&self) -> Result<Grant, String> {
        if self.policy.contains(':') {
            return Err("a policy has no colon: put the role in `roles`".into());
        }
        Ok(GrantExpression::parse(&format!("{}:{}", self.policy, self.roles))?.with_users(self.users.clone()))
    }
}

impl Principal {
    /// Encodes a caller and their permissions.
    pub fn new(caller: &Caller, rights: &Rights) -> Self {
        let (rights, grants) = match rights {
            Rights::Open => ("open", Vec::new()),
            Rights::Tolerated => ("tolerated", Vec::new()),
            Rights::Root => ("root", Vec::new()),
            Rights::Granted(grants) => ("granted", grants.iter().map(access::Grant::from_record).collect()),
            Rights::Nobody | Rights::Agent | Rights::Master => ("", Vec::new()),
        };
        Self {
            name: caller.principal.to_string(),
            kind: caller.kind.number().into(),
            revision: caller.revision,
            rights: rights.into(),
            grants,
        }
    }

    /// Decodes them. What this version does not know allows nothing.
    pub fn into_parts(self) -> (Caller, Rights) {
        let rights = match self.rights.as_str() {
            "open" => Rights::Open,
            "tolerated" => Rights::Tolerated,
            "root" => Rights::Root,
            "granted" => Rights::Granted(self.grants.iter().filter_map(|it| it.to_record().ok()).collect()),
            _ => Rights::Nobody,
        };
        let kind = CallerKind::from_number(self.kind).unwrap_or_default();
        (Caller { principal: self.name.into(), kind, revision: self.revision }, rights)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permissions_survive_encoding_and_unknown_ones_allow_nothing() {
        let caller = Caller { principal: "ci".into(), kind: CallerKind::Account, revision: 7 };
        let grant = |text| Grant::parse(text).expect("a grant");
        let postgres = Grant {
            users: vec!["postgres".into()],
            ..grant("operator+task.privileged-network.change:eng/web")
        };
        let granted = Rights::Granted([postgres, grant("viewer:/"), grant("logs:*")].into());
        for rights in [granted, Rights::Open, Rights::Tolerated, Rights::Root, Rights::Nobody] {
            assert_eq!(Principal::new(&caller, &rights).into_parts(), (caller.clone(), rights));
        }
        assert_eq!(Principal::default().into_parts().1, Rights::Nobody);
        let mut newer = Principal::new(&caller, &Rights::Granted([grant("admin:/")].into()));
        newer.grants[0].policy = "auditor".into();
        assert_eq!(newer.into_parts().1, Rights::Granted([].into()));
    }
}
