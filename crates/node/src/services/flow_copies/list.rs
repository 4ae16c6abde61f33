//! The holder's list of the flows of one floating IP, and the log of its recent changes.
//!
//! A request says how much its sender has received, so a lost or repeated message needs no handling.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::time::{Duration, Instant};

use tidegate_proxy::{FlowChange, FlowCopy};

use super::flow::{Clock, Key, Target};
use super::wire::{Batch, CopyStatus, Position, Record, Request, Sequel};

/// Most flows end sooner, and are never worth copying.
pub(super) const MIN_AGE: Duration = Duration::from_secs(1);
/// A standby that has sent no request for this long is behind.
pub(super) const STATUS_LIFETIME: Duration = Duration::from_secs(2);

/// The sizes that bound a message and the log.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Maximum number of records in a batch.
    pub(super) batch: usize,
    /// Number of changes that are kept. A standby that is further behind fetches the whole list.
    pub(super) log: usize,
}

impl Limits {
    /// A batch takes at most 720 KiB, far below the channel's limit.
    pub(super) const DEFAULT: Limits = Limits { batch: 16_384, log: 65_536 };
}

/// The flows that a list offers to the standbys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    /// The flows that have reached [`MIN_AGE`].
    Old,
    All,
    /// All flows, and no further flow will start.
    Final,
}

pub(super) struct FlowList {
    id: u64,
    clock: Clock,
    limits: Limits,
    scope: Scope,
    flows: BTreeMap<Key, Target>,
    /// The flows that are not offered yet, and when each will be.
    young: BTreeMap<Key, (Target, Instant)>,
    /// The keys of `young` in their order of arrival, including flows that have ended since.
    arrivals: VecDeque<(Key, Instant)>,
    /// The keys that have changed. Their current values are looked up when they are sent.
    log: VecDeque<Key>,
    /// The number of the first change in `log`.
    first_change: u64,
    /// The standbys that were up to date at their last request, with its time and their flow count.
    standbys: BTreeMap<String, (Instant, u64)>,
}

impl FlowList {
    /// Creates an empty list with [`Scope::All`].
    pub(super) fn new(id: u64, clock: Clock, limits: Limits) -> FlowList {
        FlowList {
            id,
            clock,
            limits,
            scope: Scope::All,
            flows: BTreeMap::new(),
            young: BTreeMap::new(),
            arrivals: VecDeque::new(),
            log: VecDeque::new(),
            first_change: 0,
            standbys: BTreeMap::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.flows.is_empty() && self.young.is_empty()
    }

    /// Returns the keys of all flows, whatever their age.
    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.flows.keys().chain(self.young.keys())
    }

    /// Returns all flows, whatever their age.
    pub(super) fn flows(&self) -> impl Iterator<Item = (&Key, &Target)> {
        self.flows.iter().chain(self.young.iter().map(|(key, (target, _))| (key, target)))
    }

    pub(super) fn get(&self, key: &Key) -> Option<&Target> {
        self.flows.get(key).or_else(|| self.young.get(key).map(|(target, _)| target))
    }

    pub(super) fn scope(&self) -> Scope {
        self.scope
    }

    /// Takes effect at the next call of [`Self::record`].
    pub(super) fn set_scope(&mut self, scope: Scope) {
        self.scope = scope;
    }

    /// Applies the data plane's journal, and offers the flows that have become old enough.
    pub(super) fn record(&mut self, now: Instant, changes: &[FlowChange]) {
        for change in changes {
            match change {
                FlowChange::Opened(flow) => self.open(now, flow),
                FlowChange::Closed(key) => self.close(Key::of(key)),
            }
        }
        while let Some(&(key, due)) = self.arrivals.front()
            && (due <= now || self.scope != Scope::Old)
        {
            self.arrivals.pop_front();
            // A later flow can have the same key.
            if let Some(&(target, flow_due)) = self.young.get(&key)
                && flow_due == due
            {
                self.young.remove(&key);
                self.offer(key, target);
            }
        }
    }

    /// Returns the batch that follows the request's position.
    pub(super) fn respond(&mut self, now: Instant, request: Request) -> (Batch, Vec<Record>) {
        let end = self.first_change + self.log.len() as u64;
        let position = request.position.filter(|position| {
            position.list == self.id && (self.first_change..=end).contains(&position.change)
        });
        let (next, records) = match position {
            None => self.page(Bound::Unbounded, end),
            Some(Position { after: Some(key), change, .. }) => {
                self.page(Bound::Excluded(key), change)
            }
            Some(Position { after: None, change, .. }) => self.changes(change),
        };
        let sequel = if next.after.is_some() || next.change < end {
            Sequel::More
        } else if self.scope == Scope::Final {
            Sequel::End
        } else if self.is_empty() {
            Sequel::Idle
        } else {
            Sequel::Changes
        };
        self.standbys.retain(|_, (at, _)| now < *at + STATUS_LIFETIME);
        if position.is_some_and(|position| position.after.is_none()) && sequel != Sequel::More {
            self.standbys.insert(request.node, (now, request.flows));
        } else {
            self.standbys.remove(&request.node);
        }
        let (is_first, status) = (position.is_none(), self.status(now));
        (Batch { is_first, next, sequel, status, is_recovering: false }, records)
    }

    pub(super) fn status(&self, now: Instant) -> CopyStatus {
        let mut status = CopyStatus { flows: self.flows.len() as u64, up_to_date: Vec::new() };
        for (name, &(at, flows)) in &self.standbys {
            if now < at + STATUS_LIFETIME {
                status.flows = status.flows.min(flows);
                status.up_to_date.push(name.clone());
            }
        }
        status
    }

    fn open(&mut self, now: Instant, flow: &FlowCopy) {
        let key = Key::of(&flow.key);
        self.close(key);
        let Some(target) = Target::of(flow, self.clock, now) else { return };
        let wait = MIN_AGE.saturating_sub(flow.age);
        if wait.is_zero() || self.scope != Scope::Old {
            self.offer(key, target);
        } else {
            self.young.insert(key, (target, now + wait));
            self.arrivals.push_back((key, now + wait));
        }
    }

    fn close(&mut self, key: Key) {
        if self.young.remove(&key).is_none() && self.flows.remove(&key).is_some() {
            self.log_change(key);
        }
    }

    fn offer(&mut self, key: Key, target: Target) {
        self.flows.insert(key, target);
        self.log_change(key);
    }

    fn log_change(&mut self, key: Key) {
        if self.log.len() == self.limits.log {
            self.log.pop_front();
            self.first_change += 1;
        }
        self.log.push_back(key);
    }

    /// Returns a part of the whole list. The changes from `change` on follow its last part, and
    /// cover whatever has happened between the parts.
    fn page(&self, start: Bound<Key>, change: u64) -> (Position, Vec<Record>) {
        let mut flows = self.flows.range((start, Bound::Unbounded));
        let page = flows.by_ref().take(self.limits.batch);
        let records: Vec<Record> = page.map(|(key, target)| (*key, Some(*target))).collect();
        let after = flows.next().and(records.last()).map(|(key, _)| *key);
        (Position { list: self.id, change, after }, records)
    }

    fn changes(&self, first: u64) -> (Position, Vec<Record>) {
        let keys = self.log.range((first - self.first_change) as usize..).take(self.limits.batch);
        let records: Vec<Record> = keys.map(|key| (*key, self.flows.get(key).copied())).collect();
        (Position { list: self.id, change: first + records.len() as u64, after: None }, records)
    }
}
