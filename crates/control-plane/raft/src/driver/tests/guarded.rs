//! Clusters whose connections are wrapped, by a guard that only looks like encryption.

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};

use super::*;

const OFF: u8 = 0;
const OPTIONAL: u8 = 1;
const REQUIRED: u8 = 2;

/// The keys of one master. The handshake is its id each way; all that follows is changed by [`MASK`].
struct Keys {
    id: u64,
    mode: AtomicU8,
    era: AtomicU64,
    /// Connections that it has accepted.
    greeted: AtomicUsize,
    /// Dials of others that failed here because this guard is off.
    refused: AtomicUsize,
    /// Bytes sent on connections that this master accepted, by what they are for.
    served: Arc<Mutex<BTreeMap<u8, usize>>>,
}

const MASK: u8 = 0x5a;
const GREETING: u8 = 0x16;

impl Keys {
    fn new(id: u64, mode: u8) -> Arc<Keys> {
        let (mode, era, served) = (mode.into(), AtomicU64::new(0), Arc::default());
        Arc::new(Keys { id, mode, era, greeted: AtomicUsize::new(0), refused: AtomicUsize::new(0), served })
    }

    fn of_three(mode: u8) -> [Arc<Keys>; 3] {
        [1, 2, 3].map(|id| Keys::new(id, mode))
    }

    fn set(&self, mode: u8) {
        self.mode.store(mode, Ordering::SeqCst);
    }

    fn mode(&self) -> u8 {
        self.mode.load(Ordering::SeqCst)
    }

    fn served(&self, purpose: Purpose) -> usize {
        lock(&self.served).get(&(purpose as u8)).copied().unwrap_or(0)
    }
}

fn guards(keys: &[Arc<Keys>; 3]) -> Vec<Arc<dyn Guard>> {
    keys.iter().map(|keys| Arc::clone(keys) as Arc<dyn Guard>).collect()
}

fn read_id(stream: &mut TcpStream) -> io::Result<u64> {
    let mut said = [0; 2];
    stream.read_exact(&mut said)?;
    if said[0] == GREETING { Ok(said[1].into()) } else { Err(io::Error::other("no handshake")) }
}

impl Guard for Keys {
    fn dials_wrapped(&self) -> bool {
        self.mode() != OFF
    }

    fn accepts_plain(&self) -> bool {
        self.mode() != REQUIRED
    }

    fn era(&self) -> u64 {
        self.era.load(Ordering::SeqCst)
    }

    fn dial(&self, mut stream: TcpStream, peer: u64) -> io::Result<Box<dyn Stream>> {
        stream.write_all(&[GREETING, self.id as u8])?;
        match read_id(&mut stream)? {
            id if id == peer => Ok(Box::new(Masked { stream, served: None })),
            id => Err(io::Error::other(format!("the keys there are those of master {id}"))),
        }
    }

    fn accept(&self, mut stream: TcpStream) -> io::Result<(Box<dyn Stream>, u64)> {
        if self.mode() == OFF {
            self.refused.fetch_add(1, Ordering::SeqCst);
            return Err(io::Error::other("off"));
        }
        let id = read_id(&mut stream)?;
        stream.write_all(&[GREETING, self.id as u8])?;
        self.greeted.fetch_add(1, Ordering::SeqCst);
        Ok((Box::new(Masked { stream, served: Some((0, Arc::clone(&self.served))) }), id))
    }
}

/// How often something came, by its purpose.
type Counts = Arc<Mutex<BTreeMap<u8, usize>>>;

struct Masked {
    stream: TcpStream,
    /// On the accepting side: the first byte that came, which is the purpose, and where to count.
    served: Option<(u8, Counts)>,
}

impl Read for Masked {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.stream.read(buffer)?;
        if read == 0 && !buffer.is_empty() {
            // As rustls does if the other side has not announced the end.
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        buffer[..read].iter_mut().for_each(|byte| *byte ^= MASK);
        if let Some((purpose @ 0, _)) = &mut self.served {
            *purpose = buffer[0];
        }
        Ok(read)
    }
}

impl Write for Masked {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let masked: Vec<u8> = bytes.iter().map(|byte| byte ^ MASK).collect();
        let written = self.stream.write(&masked)?;
        if let Some((purpose, served)) = &self.served {
            *lock(served).entry(*purpose).or_default() += written;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}

/// Whether each live node has connections to all others.
fn all_connected(cluster: &Cluster) -> bool {
    cluster.live().all(|node| node.handle.status().peers.iter().all(|peer| peer.connected))
}

#[test]
fn a_guarded_cluster_elects_replicates_and_sends_snapshots() {
    let keys = Keys::of_three(REQUIRED);
    let mut cluster = Cluster::guarded(guards(&keys), 20);
    cluster.commit(0..20);
    let away = (cluster.leader() + 1) % 3;
    cluster.kill(away);
    cluster.commit(20..1000);
    until("the log is compacted", || {
        cluster.live().all(|node| node.handle.status().first_index > 100).then_some(())
    });
    cluster.start(away);
    let state = cluster.agree(1000);
    assert!(cluster.node(away).seen().restored > 0, "it was not by snapshot");
    let served: usize = keys.iter().map(|keys| keys.served(Purpose::Segments)).sum();
    assert!(served > state[..200].iter().map(Bytes::len).sum(), "{served} bytes of segments were wrapped");

    let leader = cluster.leader();
    cluster.kill(leader);
    cluster.commit(1000..1010);
    cluster.start(leader);
    cluster.agree(1010);
    (0..3).for_each(|n| cluster.kill(n));
    (0..3).for_each(|n| cluster.start(n));
    cluster.commit(1010..1011);
    cluster.agree(1011);
}

#[test]
fn a_master_without_keys_is_refused_and_nobody_falls_back_for_it() {
    let keys = Keys::of_three(REQUIRED);
    let mut cluster = Cluster::guarded(guards(&keys), 20);
    cluster.commit(0..10);
    let plain = (cluster.leader() + 1) % 3;
    cluster.kill(plain);
    keys[plain].set(OFF);
    cluster.start(plain);
    until("it hears why", || {
        let refused = cluster.node(plain).seen().refused;
        refused.iter().any(|reason| reason.contains("accepts only encrypted connections")).then_some(())
    });
    until("the others say so, too", || {
        let refused = cluster.node((plain + 1) % 3).seen().refused;
        refused.iter().any(|reason| reason.contains("connects without encryption")).then_some(())
    });
    until("the others have tried again and again", || {
        (keys[plain].refused.load(Ordering::SeqCst) > 5).then_some(())
    });
    for node in cluster.live() {
        for peer in node.handle.status().peers {
            let has_plain = node.handle.status().id == plain as u64 + 1 || peer.id == plain as u64 + 1;
            assert_eq!(peer.connected, !has_plain, "{peer:?}");
        }
    }
    // With its keys it is welcome, without a restart.
    keys[plain].set(REQUIRED);
    cluster.commit(10..20);
    cluster.agree(20);
}

#[test]
fn a_running_cluster_moves_to_wrapped_connections_under_the_same_leader() {
    let keys = Keys::of_three(OFF);
    // Two seconds without a heartbeat would end the leader's term.
    let cluster = Cluster::guarded(guards(&keys), 200);
    cluster.commit(0..10);
    until("all are connected", || all_connected(&cluster).then_some(()));
    let term = cluster.node(cluster.leader()).handle.status().role.term;
    let wrapped = |cluster: &Cluster| {
        let peers = cluster.live().flat_map(|node| node.handle.status().peers);
        peers.map(|peer| peer.encrypted).collect::<Vec<bool>>()
    };
    assert_eq!(wrapped(&cluster), [false; 6]);
    let mut next = 10;
    let mut commit = || {
        cluster.commit(next..next + 20);
        next += 20;
    };
    for keys in &keys {
        keys.set(OPTIONAL);
        commit();
    }
    until("all connections are wrapped", || (wrapped(&cluster) == [true; 6]).then_some(()));
    for keys in &keys {
        keys.set(REQUIRED);
        commit();
    }
    assert_eq!(cluster.agree(130).len(), 130);
    assert_eq!(cluster.node(cluster.leader()).handle.status().role.term, term);
}

#[test]
fn a_new_era_ends_old_connections_and_not_the_leaders_term() {
    let keys = Keys::of_three(REQUIRED);
    let cluster = Cluster::guarded(guards(&keys), 200);
    cluster.commit(0..10);
    until("all are connected", || all_connected(&cluster).then_some(()));
    let term = cluster.node(cluster.leader()).handle.status().role.term;
    let greeted = || keys.each_ref().map(|keys| keys.greeted.load(Ordering::SeqCst));
    let before = greeted();
    keys.iter().for_each(|keys| keys.era.store(1, Ordering::SeqCst));
    // Heartbeats find out. Between followers nothing is said, and so nothing has to end.
    let leader = cluster.leader();
    until("the followers have accepted the leader anew", || {
        let again = |n: usize| n == leader || greeted()[n] > before[n];
        (0..3).all(again).then_some(())
    });
    cluster.commit(10..20);
    cluster.agree(20);
    assert_eq!(cluster.node(cluster.leader()).handle.status().role.term, term);
}

#[test]
fn a_master_with_the_keys_of_another_is_refused_by_both_ids() {
    let keys = Keys::of_three(REQUIRED);
    let mut cluster = Cluster::guarded(guards(&keys), 20);
    cluster.commit(0..10);
    let wrong = (cluster.leader() + 1) % 3;
    let (id, other) = (wrong as u64 + 1, (wrong as u64 + 1) % 3 + 1);
    cluster.kill(wrong);
    cluster.guards[wrong] = Keys::new(other, REQUIRED);
    cluster.start(wrong);
    let leader = (wrong + 2) % 3;
    let says = |n: usize, what: &str| {
        until(what, || {
            cluster.node(n).seen().refused.iter().any(|reason| reason.contains(what)).then_some(())
        });
    };
    let what = format!("it claims to be master {id}, but its keys are those of master {other}");
    says(wrong, &what);
    says(leader, &what);
    says(leader, &format!("the keys there are those of master {other}"));
    cluster.commit(10..20);
    assert!(cluster.node(wrong).seen().data.len() <= 10, "it was sent entries");
}
