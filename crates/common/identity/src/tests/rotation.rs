//! A new CA replaces the old one.

use super::*;

#[tokio::test]
async fn whoever_trusts_either_ca_accepts_the_new_one() {
    let (old, new) = (authority(1), authority(2));
    let cross = old.cross_sign(&new, now()).expect("the clock is right");
    let key = Key::generate();
    let own = new.sign_master(MASTER, &[], &key, now()).expect("no further names");
    let rotated = Credentials::new(new.chain(own.clone(), &[cross]), &key).expect("its key");

    for (trusted, authority) in [
        (trust(&old), &old),
        (trust(&new), &new),
        (Trust::pin(old.pin()), &old),
        (Trust::pin(new.pin()), &new),
    ] {
        let client = Client::new(trusted.clone());
        let (_, connected) = handshake(&Server::new(&rotated), &client).await;
        let connected = connected.unwrap_or_else(|error| panic!("{trusted:?}: {error}"));
        let seen = client.seen(&connected).expect("it was accepted");
        // A CA's own certificate is stored, never a cross certificate: openssl would not take that for a root.
        assert_eq!(&seen.authority, authority.certificate(), "{trusted:?}");
    }

    // Once the old CA is retired, nothing leads to it.
    let retired = Credentials::new(new.chain(own, &[]), &key).expect("its key");
    assert_eq!(refusal(&retired, trust(&new)).await, None);
    assert!(matches!(refusal(&retired, trust(&old)).await, Some(Why::Stranger { .. })));
    assert!(matches!(refusal(&retired, Trust::pin(old.pin())).await, Some(Why::Stranger { .. })));
}

#[test]
fn the_first_ca_is_followed_through_as_many_rotations_as_predicted() {
    let mut all = vec![(authority(1), None::<crate::authority::Cross>)];
    loop {
        let listed: Vec<(u32, &[u8], &[u8])> = all
            .iter()
            .map(|(ca, cross)| {
                (
                    ca.number(),
                    &ca.certificate()[..],
                    cross.as_ref().map_or(&[][..], |cross| &cross.certificate[..]),
                )
            })
            .collect();
        let cut_off = crate::authority::cut_off_by_rotation(&listed);
        if !cut_off.is_empty() {
            return assert_eq!((cut_off, all.len()), (vec![1], 4));
        }
        let next = authority(all.len() as u32 + 1);
        let cross = all[all.len() - 1].0.cross_sign(&next, now()).expect("the clock is right");
        let own = next.sign_master(MASTER, &[], &Key::generate(), now()).expect("no further names");
        all.push((next, Some(cross)));
        let crosses: Vec<_> = all.iter().rev().filter_map(|(_, cross)| cross.clone()).collect();
        let chain = all[all.len() - 1].0.chain(own, &crosses);
        for (ca, _) in &all {
            trust(ca).judge(&chain, now()).expect("an agent that was offline");
            Trust::pin(ca.pin()).judge(&chain, now()).expect("a token from before");
        }
    }
}

#[tokio::test]
async fn the_old_ca_cannot_speak_for_the_new_one() {
    let (old, new) = (authority(1), authority(2));
    let cross = old.cross_sign(&new, now()).expect("the clock is right");
    // A thief has the old CA's key, and all certificates.
    let key = Key::generate();
    let own = old.sign_master(MASTER, &[], &key, now()).expect("no further names");
    let thief = Credentials::new(new.chain(own, &[cross]), &key).expect("its key");
    assert!(matches!(refusal(&thief, trust(&new)).await, Some(Why::Stranger { .. })));
    assert!(matches!(refusal(&thief, Trust::pin(new.pin())).await, Some(Why::Stranger { .. })));
}

#[tokio::test]
async fn a_master_cannot_sign() {
    let authority = authority(1);
    let key = Key::generate();
    let master = authority.sign_master(MASTER, &[], &key, now()).expect("no further names");
    // It uses its certificate as if it were a CA's.
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, format!("proffer master {}", MASTER.0));
    let issuer = rcgen::Issuer::new(params, &key.0);
    let mut leaf = CertificateParams::default();
    let uri = crate::authority::master_uri(CLUSTER, MasterId(4));
    leaf.subject_alt_names = vec![SanType::URI(uri.try_into().expect("ASCII"))];
    let leaf_key = Key::generate();
    let leaf = leaf.signed_by(&leaf_key.0, &issuer).expect("it has a key").der().clone();
    let chain = vec![leaf, master, authority.certificate().clone()];
    let credentials = Credentials::new(chain, &leaf_key).expect("its key");
    assert!(matches!(refusal(&credentials, trust(&authority)).await, Some(Why::Stranger { .. })));
}

#[test]
fn a_stored_ca_goes_on() {
    let made = authority(1);
    let loaded =
        Authority::load(CLUSTER, 1, made.certificate().clone(), made.key().der()).expect("stored so");
    let own = loaded.sign_master(MASTER, &[], &Key::generate(), now()).expect("no further names");
    trust(&made).judge(&loaded.chain(own, &[]), now()).expect("the same CA");
    let other = Authority::load(CLUSTER, 1, made.certificate().clone(), Key::generate().der());
    assert!(matches!(other, Err(crate::authority::Error::OtherKey)));
}
