//! The identity of a caller, as a master passes it on to a framework.

use proffer_types::access::{Grant, Policy, Subtree};
use proffer_types::{Caller, CallerKind, Rights};

use crate::access::v1 as access;
use crate::proxy::v1::Principal;

impl Principal {
    /// Encodes a caller and their permissions.
    pub fn new(caller: &Caller, rights: &Rights) -> Self {
        let grant = |grant: &Grant| access::Grant {
            policy: grant.policy.name().into(),
            roles: grant.roles.to_string(),
            users: grant.users.clone(),
        };
        let (rights, grants) = match rights {
            Rights::Open => ("open", Vec::new()),
            Rights::Tolerated => ("tolerated", Vec::new()),
            Rights::Root => ("root", Vec::new()),
            Rights::Granted(grants) => ("granted", grants.iter().map(grant).collect()),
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
        let grant = |grant: access::Grant| {
            let policy = Policy::ALL.into_iter().find(|policy| policy.name() == grant.policy)?;
            Some(Grant { policy, roles: Subtree::parse(&grant.roles).ok()?, users: grant.users })
        };
        let rights = match self.rights.as_str() {
            "open" => Rights::Open,
            "tolerated" => Rights::Tolerated,
            "root" => Rights::Root,
            "granted" => Rights::Granted(self.grants.into_iter().filter_map(grant).collect()),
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
        let postgres = Grant { users: vec!["postgres".into()], ..grant("operator:eng/web") };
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
