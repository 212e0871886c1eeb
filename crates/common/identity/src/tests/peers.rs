//! Masters among themselves, over loopback.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use super::*;
use crate::stream::Stream;

/// Both sides, each with its credentials and whom it trusts: first the one that connects.
fn connect(near: (Arc<Credentials>, Trust), far: (Arc<Credentials>, Trust)) -> [io::Result<Stream>; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let socket = TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
    let (accepted, _) = listener.accept().expect("it has connected");
    let server = thread::spawn(move || Stream::accept(accepted, &far.0, &far.1));
    let client = Stream::connect(socket, &near.0, &near.1);
    [client, server.join().expect("no panic")]
}

fn both(ca: &Authority) -> [Stream; 2] {
    let side = || (master(ca), trust(ca));
    connect(side(), side()).map(|stream| stream.expect("both are masters"))
}

#[test]
fn both_sides_know_each_other() {
    let ca = authority(1);
    let [near, far] = both(&ca);
    assert_eq!((near.peer().master, far.peer().master), (MASTER, MASTER));
    exchange(near, far);
    let [near, far] = both(&ca);
    exchange(far, near);
}

fn exchange(mut from: Stream, mut to: Stream) {
    // More than the buffers hold.
    let message: Vec<u8> = (0..3_000_000_u32).map(|n| (n % 251) as u8).collect();
    let expected = message.clone();
    let writer = thread::spawn(move || {
        from.write_all(&message).expect("the other side reads");
        let mut answer = [0; 2];
        from.read_exact(&mut answer).expect("the other side answers");
        (from, answer)
    });
    let mut read = vec![0; expected.len()];
    to.read_exact(&mut read).expect("it is sent");
    assert!(read == expected);
    to.write_all(b"ok").expect("the other side reads");
    let (from, answer) = writer.join().expect("no panic");
    assert_eq!(&answer, b"ok");
    // A process that dies announces nothing.
    from.socket().shutdown(Shutdown::Both).expect("it is connected");
    assert_eq!(to.read(&mut [0]).expect("an end is no error"), 0);
}

#[test]
fn nothing_arrives_that_was_not_written() {
    let ca = authority(1);
    let [near, mut far] = both(&ca);
    // Tickets would be sent now at the latest. Whoever waits on this side for the end takes any byte for it.
    far.flush().expect("it is connected");
    near.socket().set_nonblocking(true).expect("a socket");
    let error = near.socket().peek(&mut [0]).expect_err("no tickets are sent");
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn only_masters_come_in() {
    let (ours, theirs) = (authority(1), authority(1));
    let old = now() - 91 * DAY;
    let node = Credentials::node(&Key::generate());
    for (wrong, why) in [
        (master(&theirs), "the connection is being intercepted"),
        (master_at(&ours, old), "the clocks differ"),
        (node, "not a master's"),
    ] {
        let right = || (master(&ours), trust(&ours));
        // The side that connects refuses within the handshake, the other one after it.
        let [by_near, _] = connect(right(), (Arc::clone(&wrong), trust(&ours)));
        let [_, by_far] = connect((wrong, trust(&ours)), right());
        for stream in [by_near, by_far] {
            let error = stream.expect_err(why);
            let found = Why::within(&error).unwrap_or_else(|| panic!("no reason in {error:?}"));
            assert!(found.to_string().contains(why), "{found}");
        }
    }
}

#[tokio::test]
async fn the_rpc_port_does_not_answer_peers() {
    let ca = authority(1);
    let mut client = Client::node(trust(&ca), &master(&ca));
    let mut config = (*client.config).clone();
    config.alpn_protocols = vec![b"proffer-peer".to_vec()];
    client.config = Arc::new(config);
    let (accepted, connected) = handshake(&Server::new(&master(&ca)), &client).await;
    assert!(accepted.is_err() && connected.is_err());
}
