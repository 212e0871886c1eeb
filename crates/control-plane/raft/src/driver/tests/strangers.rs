//! Connections of others than masters.

use super::*;

/// Connections that say one byte at a time and never a whole hello, until this is dropped.
struct Drip {
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drip {
    fn new(addresses: &[SocketAddr], count: usize) -> Drip {
        let mut streams = Vec::new();
        for address in addresses.iter().flat_map(|address| std::iter::repeat_n(address, count)) {
            let mut stream = TcpStream::connect(address).unwrap();
            // A hello of 60,000 bytes.
            stream.write_all(&[wire::MAGIC, 1, 1, 0x60, 0xea, 0, 0, 0, 0, 0, 0]).unwrap();
            streams.push(stream);
        }
        let (stop, stopped) = mpsc::channel::<()>();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(300)) == Err(RecvTimeoutError::Timeout) {
                // Those that were closed stay closed.
                streams.retain_mut(|stream| stream.write_all(&[0]).is_ok());
            }
        });
        Drip { stop: Some(stop), thread: Some(thread) }
    }
}

impl Drop for Drip {
    fn drop(&mut self) {
        self.stop.take();
        self.thread.take().unwrap().join().unwrap();
    }
}

#[test]
fn connections_that_never_say_hello_do_not_keep_masters_out() {
    let mut cluster = Cluster::new(3);
    cluster.commit(0..10);
    let back = (cluster.leader() + 1) % 3;
    cluster.kill(back);
    let others: Vec<SocketAddr> = cluster.live().map(|node| node.address).collect();
    let _drip = Drip::new(&others, 80);
    cluster.start(back);
    until("the master that is back reaches the others", || {
        let peers = cluster.node(back).handle.status().peers;
        peers.iter().all(|peer| peer.connected).then_some(())
    });
    cluster.commit(10..20);
    cluster.agree(20);
}

/// Connects from a host at which no master is.
fn connect_as_stranger(address: SocketAddr) -> TcpStream {
    let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
    socket.connect(&address.into()).unwrap();
    socket.into()
}

#[test]
fn strangers_do_not_close_connections_from_the_hosts_of_masters() {
    let cluster = Cluster::new(3);
    cluster.commit(0..1);
    let address = cluster.node(0).address;
    let probe = |stream: &mut TcpStream| {
        let mut answer = [0];
        stream.write_all(&[1, 3]).and_then(|()| stream.read_exact(&mut answer)).is_ok()
    };
    // Again if the machine was so busy that the time for a hello was over.
    until("a slow master is greeted", || {
        let mut slow = TcpStream::connect(address).unwrap();
        slow.write_all(&[wire::MAGIC]).unwrap();
        let mut strangers: Vec<TcpStream> = (0..100).map(|_| connect_as_stranger(address)).collect();
        strangers.iter_mut().for_each(|stranger| drop(stranger.write_all(&[wire::MAGIC])));
        // Accepted in order: after the last one's answer all have been given their places.
        (probe(strangers.last_mut().unwrap()) && probe(&mut slow)).then_some(())
    });
}
