//! Grants in stored data and in the public API.

use proffer_types::access::{Account, Policy};
use proffer_types::level::{V0_4, V0_5};
use proffer_types::record::GrantExpression;
use proffer_types::snapshot::Segment;
use proffer_wire::access::v1 as pb;
use proffer_wire::{from_proto, to_proto};

#[test]
fn modifiers_survive_and_release_0_4_does_not_know_their_policy() {
    for modifiers in ["", "+task.privileged", "-task.privileged", "-network.change-task.privileged"] {
        for user in ["root", "(any)"] {
            let grant = GrantExpression::parse(&format!("operator{modifiers}:eng"))
                .unwrap()
                .with_users(vec![user.into()]);
            let public = pb::Grant::from_record(&grant);
            assert_eq!(public.to_record().as_ref(), Ok(&grant));
            assert_eq!(Policy::ALL.iter().all(|it| it.name() != public.policy), grant.is_modified());

            let segment =
                Segment::Accounts(vec![Account { grants: [grant.clone()].into(), ..Account::default() }]);
            let [old, new] = [V0_4, V0_5].map(|level| to_proto::segment(&segment, level));
            assert_eq!(old.len() < new.len(), !grant.is_modified());
            for stored in [old, new] {
                assert_eq!(from_proto::segment(&stored).as_ref(), Ok(&segment));
            }
        }
    }
}
