//! Recent responses of other DNS servers.

use std::collections::HashMap;

use hickory_server::proto::op::{Message, ResponseCode};
use hickory_server::proto::rr::{RData, Record};
use tokio::time::Instant;

use super::forward::Key;

/// Nobody can flush the caches of all nodes, so a corrected record must arrive soon by itself (seconds).
const TTL_MAX: u32 = 30;
const NEGATIVE_TTL_MAX: u32 = 5;
/// The memory of each of the two generations.
const GENERATION_BYTES: usize = 2 << 20;

/// When the newer generation is full, the older one is dropped.
#[derive(Default)]
pub(super) struct Cache {
    generations: [HashMap<Key, Entry>; 2],
    newer_bytes: usize,
}

struct Entry {
    response: Message,
    stored_at: Instant,
    ttl: u32,
}

fn records(message: &mut Message) -> impl Iterator<Item = &mut Record> {
    message.answers.iter_mut().chain(&mut message.authorities).chain(&mut message.additionals)
}

impl Cache {
    pub(super) fn get(&mut self, key: &Key, now: Instant) -> Option<Message> {
        let entry = self.generations.iter_mut().find_map(|it| it.get_mut(key))?;
        let age = u32::try_from((now - entry.stored_at).as_secs()).ok().filter(|age| *age < entry.ttl)?;
        // Most clients use the first address. Aliases must stay ahead of theirs.
        let same_set = |a: &Record, b: &Record| a.record_type() == b.record_type() && a.name == b.name;
        entry.response.answers.chunk_by_mut(same_set).for_each(|set| set.rotate_left(1));
        let mut response = entry.response.clone();
        records(&mut response).for_each(|it| it.ttl = it.ttl.saturating_sub(age));
        Some(response)
    }

    pub(super) fn put(&mut self, key: &Key, mut response: Message, now: Instant) {
        // A negative response has its TTL in the SOA record, and may not be cached without one (RFC 2308).
        let negative = response.authorities.iter().find_map(|it| match &it.data {
            RData::SOA(soa) => Some(soa.minimum.min(NEGATIVE_TTL_MAX)),
            _ => None,
        });
        let most = match (response.metadata.response_code, negative) {
            (ResponseCode::NoError | ResponseCode::NXDomain, Some(ttl)) => ttl,
            (ResponseCode::NoError, None) if !response.answers.is_empty() => TTL_MAX,
            _ => return,
        };
        let ttl = records(&mut response).fold(most, |ttl, it| ttl.min(it.ttl));
        if ttl == 0 || response.metadata.truncation {
            return;
        }
        if self.newer_bytes >= GENERATION_BYTES {
            self.generations = [HashMap::new(), std::mem::take(&mut self.generations[0])];
            self.newer_bytes = 0;
        }
        self.newer_bytes += size_of::<(Key, Entry)>()
            + key.0.len()
            + response.to_vec().map_or(1 << 16, |it| it.len())
            + records(&mut response).count() * size_of::<Record>();
        self.generations[0].insert(key.clone(), Entry { response, stored_at: now, ttl });
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use hickory_server::proto::rr::Name;
    use hickory_server::proto::rr::rdata::SOA;

    use super::*;

    fn key(n: u32) -> Key {
        (n.to_le_bytes().into(), false, Vec::new())
    }

    fn response(code: ResponseCode, ttls: &[u32], soa: Option<u32>) -> Message {
        let mut it = Message::query().into_response();
        it.metadata.response_code = code;
        it.answers.extend(
            ttls.iter()
                .zip(1..)
                .map(|(ttl, n)| Record::from_rdata(Name::root(), *ttl, IpAddr::from([192, 0, 2, n]).into())),
        );
        it.authorities.extend(soa.map(|ttl| {
            Record::from_rdata(
                Name::root(),
                900,
                RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, ttl)),
            )
        }));
        it
    }

    #[test]
    fn a_response_is_kept_no_longer_than_its_ttl() {
        use ResponseCode::{NXDomain, NoError, ServFail};
        for (code, ttls, soa, kept) in [
            (NoError, &[9, 7][..], None, 7),
            (NoError, &[900], None, 30),
            (NoError, &[0], None, 0),
            (NoError, &[], Some(2), 2),
            (NXDomain, &[], Some(900), 5),
            (NXDomain, &[], None, 0),
            (ServFail, &[9], Some(9), 0),
        ] {
            let (mut cache, now) = (Cache::default(), Instant::now());
            cache.put(&key(0), response(code, ttls, soa), now);
            let expired = (0..99).find(|age| cache.get(&key(0), now + Duration::from_secs(*age)).is_none());
            assert_eq!(expired, Some(kept), "{code} {ttls:?} {soa:?}");
        }
    }

    #[test]
    fn records_age_and_take_turns_and_old_entries_give_way() {
        let (mut cache, now) = (Cache::default(), Instant::now());
        (0..10_000).for_each(|n| cache.put(&key(n), response(ResponseCode::NoError, &[9, 7], None), now));
        let firsts =
            [0, 9_999, 9_999].map(|n| Some(cache.get(&key(n), now + Duration::from_secs(3))?.answers[0].ttl));
        assert_eq!(firsts, [None, Some(4), Some(6)]);
    }
}
