//! foca's broadcast handler, which forwards new items and puts them in an inbox. The inbox is
//! shared because foca owns the handler and gives no access to it.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use foca::Invalidates;
use parking_lot::Mutex;
use tidegate_base::common::Actor;

use super::identity::Identity;
use crate::wire::records::{Record, decode_records, with_zones};

/// Maximum number of remembered writers. Beyond it (after years of restarts, or with forged
/// writers), all are forgotten. Items in flight are then rebroadcast once, which is harmless.
const MAX_WRITERS: usize = 2 * crate::MAX_MEMBERS;

/// New items that have not been read yet.
#[derive(Clone, Debug, Default)]
pub struct Inbox(Arc<Mutex<Vec<Record>>>);

impl Inbox {
    /// Takes all items since the last call.
    pub fn take(&self) -> Vec<Record> {
        std::mem::take(&mut self.0.lock())
    }
}

/// Identifies an item. A newer item with the same kind and writer replaces the older one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BroadcastKey {
    kind: u8,
    writer: Actor,
}

impl Invalidates for BroadcastKey {
    fn invalidates(&self, other: &Self) -> bool {
        self == other
    }
}

/// The handler, which drops items that are not new.
#[derive(Debug, Default)]
pub struct BroadcastFilter {
    latest_seq: HashMap<BroadcastKey, u64>,
    inbox: Inbox,
}

impl BroadcastFilter {
    /// A filter and its inbox.
    pub fn new() -> (BroadcastFilter, Inbox) {
        let filter = BroadcastFilter::default();
        let inbox = filter.inbox.clone();
        (filter, inbox)
    }

    /// Records `seq` and returns `true` if it is higher than any sequence number seen for `key`.
    fn record_if_newer(&mut self, key: BroadcastKey, seq: u64) -> bool {
        if self.latest_seq.len() >= MAX_WRITERS && !self.latest_seq.contains_key(&key) {
            self.latest_seq.clear();
        }
        match self.latest_seq.get_mut(&key) {
            Some(known) if *known >= seq => false,
            Some(known) => {
                *known = seq;
                true
            }
            None => {
                self.latest_seq.insert(key, seq);
                true
            }
        }
    }
}

impl foca::BroadcastHandler<Identity> for BroadcastFilter {
    type Key = BroadcastKey;
    type Error = Infallible;

    /// Puts a new metadata or leave broadcast in the inbox, and returns its key so that foca
    /// forwards it. Returns `None` for any other item, which stops it from spreading.
    fn receive_item(
        &mut self,
        data: &[u8],
        _: Option<&Identity>,
    ) -> Result<Option<BroadcastKey>, Infallible> {
        // An item is one record, or metadata with its zone. An undecodable item is not forwarded,
        // but does not invalidate the rest of the message.
        let Ok(Some((record, zone))) = decode_records(data).map(|all| with_zones(all).next())
        else {
            return Ok(None);
        };
        // `kind` only keeps the two record types apart. A process leaves only once, so its
        // announcement has a constant sequence number.
        let (key, seq) = match &record {
            Record::Meta(meta) => (BroadcastKey { kind: 1, writer: meta.actor }, meta.seq),
            Record::Leaving(leaving) => (BroadcastKey { kind: 2, writer: leaving.actor }, 1),
            _ => return Ok(None),
        };
        if !self.record_if_newer(key, seq) {
            return Ok(None);
        }
        self.inbox.0.lock().extend(std::iter::once(record).chain(zone.map(Record::Zone)));
        Ok(Some(key))
    }
}

#[cfg(test)]
mod tests {
    use foca::BroadcastHandler as _;
    use tidegate_base::common::{BootId, NodeId};

    use super::*;
    use crate::wire::records::{Leaving, Meta};

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    fn meta(seq: u64) -> Vec<u8> {
        let text = || "x".to_owned();
        let (name, digest, version) = (text(), text(), text());
        Record::Meta(Meta { actor: actor(1), seq, name, digest, version, keys: vec![], sync: None })
            .to_bytes()
    }

    #[test]
    fn only_new_items_are_forwarded_and_delivered() {
        let (mut filter, inbox) = BroadcastFilter::new();
        let mut is_forwarded = |item: &[u8]| filter.receive_item(item, None).unwrap().is_some();
        assert!(is_forwarded(&meta(2)));
        assert!(!is_forwarded(&meta(2)) && !is_forwarded(&meta(1)));
        assert!(is_forwarded(&Record::Leaving(Leaving { actor: actor(1) }).to_bytes()));
        assert!(is_forwarded(&meta(3)));
        assert_eq!(inbox.take().len(), 3);
        assert!(inbox.take().is_empty());
    }

    #[test]
    fn undecodable_items_are_not_forwarded() {
        let (mut filter, inbox) = BroadcastFilter::new();
        for item in [&b"\x63\0\x01x"[..], b"\x04\0\x02xx", b"x", &Record::PullMeta.to_bytes()] {
            assert_eq!(filter.receive_item(item, None), Ok(None));
        }
        assert!(inbox.take().is_empty());
    }

    #[test]
    fn writer_table_is_bounded() {
        let (mut filter, _inbox) = BroadcastFilter::new();
        for node in 0..2 * MAX_WRITERS as u64 {
            let item = Record::Leaving(Leaving { actor: actor(node) }).to_bytes();
            filter.receive_item(&item, None).unwrap();
        }
        assert!(filter.latest_seq.len() <= MAX_WRITERS);
    }
}
