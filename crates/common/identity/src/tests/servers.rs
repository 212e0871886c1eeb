//! Which servers a client takes for a master.

use super::*;
use crate::authority::{VALID_AFTER, VALID_BEFORE, master_uri, node_certificate};

#[tokio::test]
async fn a_master_is_known_by_its_role() {
    let authority = authority(1);
    let client = Client::new(Trust::pin(authority.pin()));
    let (_, connected) = handshake(&Server::new(&master(&authority)), &client).await;
    let connected = connected.expect("it is a master");
    assert_eq!(connected.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let seen = client.seen(&connected).expect("it was accepted");
    assert_eq!((seen.cluster, seen.master), (CLUSTER, MASTER));
    assert_eq!(&seen.authority, authority.certificate());
    assert!(now().duration_since(seen.made).expect("it was made before") < DAY);
}

#[tokio::test]
async fn only_masters_of_this_cluster_pass() {
    let authority = authority(1);
    let good = master_uri(CLUSTER, MASTER);
    for uris in [
        vec![],
        vec![good.clone(), good.clone()],
        vec![good.clone(), "spiffe://elsewhere/x".to_owned()],
        vec![format!("{good}/x")],
        vec![format!("{good}/")],
        vec![good.replace("/3", "/03")],
        vec![good.replace("/3", "/+3")],
        vec![good.replace("/master/", "/agent/")],
        vec![good.replace("/master/", "/masters/")],
        vec![good.replace("/master/", "/x/master/")],
        vec![good.replace("spiffe", "https")],
    ] {
        let uris: Vec<&str> = uris.iter().map(String::as_str).collect();
        let refused = refusal(&signed_with(&authority, &uris), trust(&authority)).await;
        assert_eq!(refused, Some(Why::NoMaster), "{uris:?}");
    }
    // The same way of making certificates, with the right name: it was the names that were refused.
    assert_eq!(refusal(&signed_with(&authority, &[&good]), trust(&authority)).await, None);

    let other = ClusterId([8; 16]);
    let stranger = signed_with(&authority, &[&master_uri(other, MASTER)]);
    let why = refusal(&stranger, trust(&authority)).await;
    assert_eq!(why, Some(Why::Stranger { says: other, expected: Some(CLUSTER) }));
}

#[tokio::test]
async fn a_master_of_another_ca_is_refused() {
    let (ours, theirs) = (authority(1), authority(1));
    // It has the same name, cluster and number: only its key is another one.
    let why = refusal(&master(&theirs), trust(&ours)).await.expect("it is signed by somebody else");
    assert_eq!(why, Why::Stranger { says: CLUSTER, expected: Some(CLUSTER) });
    assert!(why.to_string().contains("the connection is being intercepted"), "{why}");
    // An old certificate of theirs is no question of clocks.
    let old = refusal(&master_at(&theirs, now() - 200 * DAY), trust(&ours)).await;
    assert_eq!(old, Some(why));
}

#[tokio::test]
async fn an_agent_is_no_master() {
    let why = refusal(&Credentials::node(&Key::generate()), trust(&authority(1))).await.expect("refused");
    assert_eq!(why, Why::NoMaster);
    assert!(why.to_string().contains("agent"), "{why}");
}

#[tokio::test]
async fn dates_are_compared_with_the_clock() {
    let authority = authority(1);
    // A minute more or less, so that the test may take its time.
    let minute = Duration::from_secs(60);
    for (made, good) in [
        (now() - VALID_AFTER + minute, true),
        (now() - VALID_AFTER - minute, false),
        (now() + VALID_BEFORE - minute, true),
        (now() + VALID_BEFORE + minute, false),
    ] {
        let credentials = master_at(&authority, made);
        let why = refusal(&credentials, trust(&authority)).await;
        assert_eq!(why.is_none(), good, "{why:?}");
        if let Some(why) = why {
            let Why::Clock { there, .. } = why else { panic!("{why:?}") };
            assert!(made.duration_since(there).expect("whole seconds are earlier") < Duration::from_secs(1));
        }
        // A machine that joins has the pin, and is told the master's time.
        assert_eq!(refusal(&credentials, Trust::pin(authority.pin()).at_any_date()).await, None);
        assert_eq!(refusal(&credentials, Trust::pin(authority.pin())).await.is_none(), good);
    }
}

#[test]
fn an_error_about_dates_names_both_clocks() {
    let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    let why = Why::Clock { here: at(1_000_000_000), there: at(1_700_000_000) }.to_string();
    assert!(why.contains("2001-09-09 01:46 UTC") && why.contains("2023-11-14 22:13 UTC"), "{why}");
}

#[tokio::test]
async fn a_pin_finds_the_ca_that_signed() {
    let (ours, theirs) = (authority(1), authority(1));
    assert_eq!(refusal(&master(&ours), Trust::pin(ours.pin())).await, None);
    let stranger = Some(Why::Stranger { says: CLUSTER, expected: None });
    assert_eq!(refusal(&master(&ours), Trust::pin(theirs.pin())).await, stranger);

    // Somebody in between sends our CA's certificate, which is no secret, with one that it did not sign.
    let key = Key::generate();
    let own = theirs.sign_master(MASTER, &[], &key, now()).expect("no further names");
    let mixed = Credentials::new(vec![own, ours.certificate().clone()], &key).expect("its own key");
    assert_eq!(refusal(&mixed, Trust::pin(ours.pin()).at_any_date()).await, stranger);
}

#[tokio::test]
async fn the_master_must_have_the_key_of_its_certificate() {
    let authority = authority(1);
    let own = authority.sign_master(MASTER, &[], &Key::generate(), now()).expect("no further names");
    let thief = sessions::without_its_key(authority.chain(own, &[]));
    let (_, connected) = handshake(&Server::new(&thief), &Client::new(trust(&authority))).await;
    sessions::assert_bad_signature(&connected.expect_err("it has another key"));
}

#[test]
fn a_node_is_known_by_its_key_only() {
    let key = Key::generate();
    let again = Key::from_pem(&key.pem()).expect("it was printed");
    let (one, other) = (node_certificate(&key), node_certificate(&again));
    assert_eq!(crate::public_key_hash(&one), Some(key.public_hash()));
    assert_eq!(crate::public_key_hash(&other), Some(key.public_hash()));
    assert_ne!(crate::public_key_hash(&node_certificate(&Key::generate())), Some(key.public_hash()));
}
