//! With whom this node speaks: the members, as far as they are known, and those that want to join.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::node::Input;
use super::peer::{self, Link};
use super::{Error, Member, Newcomer, Shared, lock};
use crate::bootstrap::{Formation, Heard, Hello, Refusal};

/// Masters remembered that want to join, and for how long. They say so several times a second.
const NEWCOMERS_MAX: usize = 16;
const NEWCOMER_TIME: Duration = Duration::from_secs(5);

impl Shared {
    pub(super) fn link(&self, peer: u64) -> Option<Arc<Link>> {
        lock(&self.links).get(&peer).cloned()
    }

    /// Whether a known master is, or was lately, at this address.
    pub(super) fn is_peer_host(&self, host: IpAddr) -> bool {
        lock(&self.links).values().any(|link| link.has_host(host))
    }

    /// Begins to speak with new members, and stops speaking with those that are none any more.
    pub(super) fn update_links(self: &Arc<Shared>) -> Result<(), Error> {
        let formation = lock(&self.formation);
        let changed = formation.identity().cluster.as_ref().and_then(|cluster| cluster.changed.as_ref());
        let configured = |id: u64| self.options.peers.iter().find(|(peer, _)| *peer == id).map(|(_, at)| at);
        let known = |id: u64| changed.and_then(|changed| changed.addresses.get(&id));
        let mut links = lock(&self.links);
        let members: Vec<u64> = formation.members().into_iter().filter(|id| *id != self.options.id).collect();
        links.retain(|id, link| {
            let stays = members.contains(id);
            if !stays {
                link.drop_peer(self);
            }
            stays
        });
        for id in members {
            if let Some(link) = links.get(&id) {
                known(id).into_iter().for_each(|address| link.moved(address));
                continue;
            }
            let mut addresses: VecDeque<String> =
                known(id).into_iter().chain(configured(id)).cloned().collect();
            if addresses.len() == 2 && addresses[0] == addresses[1] {
                addresses.pop_back();
            }
            let link = Arc::new(Link::new(addresses));
            links.insert(id, Arc::clone(&link));
            peer::start_out(self, id, link)?;
        }
        Ok(())
    }

    pub(super) fn set_members(self: &Arc<Shared>, index: u64, members: &BTreeMap<u64, Member>) {
        let members =
            members.iter().map(|(id, member)| (*id, (member.nonce, member.address.clone()))).collect();
        let mut formation = lock(&self.formation);
        if !formation.set_members(index, &members) {
            return;
        }
        // Before any peer has been met, this may be the data directory of another cluster: its files stay as they are.
        let met = self.options.peers.len() < 2 || self.met.load(Ordering::SeqCst);
        self.unsaved.store(!met, Ordering::SeqCst);
        let stored = if met { self.store_identity(&formation) } else { Ok(()) };
        drop(formation);
        self.members_changed(stored);
    }

    fn store_identity(&self, formation: &Formation) -> Result<(), proffer_wal::Error> {
        formation.identity().store(self.disk.as_ref(), &self.options.data_dir)
    }

    /// After the list of members has been stored, or not.
    fn members_changed(self: &Arc<Shared>, stored: Result<(), proffer_wal::Error>) {
        let updated = stored.map_err(Error::from).and_then(|()| self.update_links());
        self.tell(match updated {
            Ok(()) => Input::Level,
            Err(error) => Input::Fault { error },
        });
    }

    /// The lowest level that all members know.
    pub(super) fn level(&self) -> Option<u8> {
        let links = lock(&self.links);
        let levels = links.values().map(|link| link.level()).chain([self.options.level]);
        levels.min().filter(|level| *level > 0)
    }

    /// Remembers a master that wants to join.
    pub(super) fn note_newcomer(&self, hello: &Hello, callback: Result<Vec<u64>, String>) {
        let mut newcomers = lock(&self.newcomers);
        newcomers.retain(|_, (_, at)| at.elapsed() < NEWCOMER_TIME);
        if newcomers.len() < NEWCOMERS_MAX || newcomers.contains_key(&hello.id) {
            let newcomer =
                Newcomer { id: hello.id, nonce: hello.nonce, advertise: hello.advertise.clone(), callback };
            newcomers.insert(hello.id, (newcomer, Instant::now()));
        }
    }

    /// Those that have asked to join lately.
    pub(super) fn fresh_newcomers(&self) -> Vec<Newcomer> {
        let fresh =
            |(newcomer, at): &(Newcomer, Instant)| (at.elapsed() < NEWCOMER_TIME).then(|| newcomer.clone());
        lock(&self.newcomers).values().filter_map(fresh).collect()
    }

    /// What a peer said about itself. Whoever completes the formation stores it before the lock is released,
    /// hence before anyone can speak or act as a member.
    pub(super) fn learn(self: &Arc<Shared>, hello: &Hello) -> Result<(), Refusal> {
        let mut formation = lock(&self.formation);
        let heard = formation.on_hello(hello)?;
        self.met.store(true, Ordering::SeqCst);
        let news = heard != Heard::Nothing || self.unsaved.swap(false, Ordering::SeqCst);
        let stored = news.then(|| self.store_identity(&formation));
        if heard == Heard::Formed && matches!(stored, Some(Ok(()))) {
            self.tell(Input::Formed);
        }
        drop(formation);
        if let Some(stored) = stored {
            self.members_changed(stored);
        }
        if let Some(link) = self.link(hello.id) {
            link.set_advertise(&hello.advertise);
        }
        Ok(())
    }
}
