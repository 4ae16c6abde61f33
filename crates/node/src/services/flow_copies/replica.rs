//! A standby's copy of the holder's list.
//!
//! The copy stays out of the kernel until the takeover. It therefore needs no refreshing, and does
//! not divert the connections of the standby's own processes to the floating IP.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tidegate_proxy::FlowCopy;

use super::flow::{Key, Target};
use super::list::FlowList;
use super::wire::{Batch, Codec, CopyStatus, Position, Record};

#[derive(Default)]
pub(super) struct Replica {
    flows: BTreeMap<Key, Entry>,
    position: Option<Position>,
    /// Whether some list has arrived completely.
    has_whole_list: bool,
    /// The time and the status of the last batch.
    last_batch: Option<(Instant, CopyStatus)>,
}

struct Entry {
    target: Target,
    /// Set if the flow is from an earlier list. It is kept until the new list is complete, because
    /// the holder can fail before that.
    is_unconfirmed: bool,
}

impl Replica {
    pub(super) fn len(&self) -> usize {
        self.flows.len()
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.flows.contains_key(key)
    }

    /// Removes the flows whose import would replace a younger flow of `list`. Of two flows with the
    /// same addresses on the client's side or on the backend's side, the older one has ended.
    pub(super) fn remove_superseded(&mut self, list: &FlowList) {
        let starts = list.flows().map(|(key, target)| (target.backend_tuple(key), target.started));
        let starts = BTreeMap::from_iter(starts);
        self.flows.retain(|key, Entry { target, .. }| {
            let rivals = [
                list.get(key).map(|it| it.started),
                starts.get(&target.backend_tuple(key)).copied(),
            ];
            rivals.into_iter().flatten().all(|started| started < target.started)
        });
    }

    pub(super) fn position(&self) -> Option<Position> {
        self.position
    }

    pub(super) fn has_whole_list(&self) -> bool {
        self.has_whole_list
    }

    /// Returns when the last batch arrived, and the holder's status in it.
    pub(super) fn last_batch(&self) -> Option<&(Instant, CopyStatus)> {
        self.last_batch.as_ref()
    }

    /// Applies the response to a request with the current [`Self::position`].
    pub(super) fn apply(&mut self, now: Instant, batch: Batch, records: Vec<Record>) {
        if batch.is_first {
            self.flows.values_mut().for_each(|entry| entry.is_unconfirmed = true);
        }
        for (key, target) in records {
            match target {
                Some(target) => self.flows.insert(key, Entry { target, is_unconfirmed: false }),
                None => self.flows.remove(&key),
            };
        }
        let is_page = batch.is_first || self.position.is_some_and(|last| last.after.is_some());
        if is_page && batch.next.after.is_none() {
            self.flows.retain(|_, entry| !entry.is_unconfirmed);
            self.has_whole_list = true;
        }
        self.position = Some(batch.next);
        self.last_batch = Some((now, batch.status));
    }

    /// Returns the flows, and frees their memory as the iterator advances.
    pub(super) fn into_flows(self, codec: Codec, now: Instant) -> impl Iterator<Item = FlowCopy> {
        self.flows.into_iter().map(move |(key, Entry { target, .. })| {
            let age = Duration::from_secs(codec.clock.age(now, target.started).into());
            target.expand(&key, codec.address, age)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tidegate_net::socket_registry::Transport;
    use tidegate_proxy::{FlowChange, FlowKey};

    use super::super::flow::Clock;
    use super::super::list::Limits;
    use super::*;

    fn flow(client_port: u16, source_port: u16, age: u64) -> FlowCopy {
        let listen = SocketAddr::from(([10, 0, 0, 100], 80));
        let client = SocketAddr::from(([192, 0, 2, 1], client_port));
        FlowCopy {
            key: FlowKey { protocol: Transport::Tcp, client, listen },
            backend: SocketAddr::from(([10, 0, 0, 11], 8080)),
            source: SocketAddr::new(listen.ip(), source_port),
            age: Duration::from_secs(age),
        }
    }

    #[test]
    fn inherited_flow_does_not_replace_a_younger_flow_on_either_side() {
        let now = tidegate_base::common::time::now();
        let mut list = FlowList::new(1, Clock(now), Limits::DEFAULT);
        list.record(now, &[FlowChange::Opened(flow(1, 5000, 10))]);
        for (inherited, is_kept) in [
            (flow(1, 5001, 20), false),
            (flow(2, 5000, 20), false),
            (flow(2, 5000, 5), true),
            (flow(2, 5001, 20), true),
        ] {
            let key = Key::of(&inherited.key);
            let target = Target::of(&inherited, Clock(now), now).unwrap();
            let mut replica = Replica::default();
            replica.flows.insert(key, Entry { target, is_unconfirmed: false });
            replica.remove_superseded(&list);
            assert_eq!(replica.contains(&key), is_kept, "{inherited:?}");
        }
    }
}
