//! Decides when a standby sends its requests, and applies the responses to its replica.

use std::time::{Duration, Instant};

use tidegate_base::common::NodeName;

use super::replica::Replica;
use super::wire::{Codec, Request, Response, Sequel};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Applies while the holder has no flows, and after a failure, such as a holder without the channel.
const SLOW_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Applies while a takeover waits for the previous holder's last batch.
const URGENT_POLL_INTERVAL: Duration = Duration::from_millis(3);
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A copy that has not been updated for this long lists mostly flows that have ended.
pub(super) const MAX_COPY_AGE: Duration = Duration::from_secs(60);

/// A request to send. It supersedes the previous one.
#[derive(Clone)]
pub(super) struct Fetch {
    pub(super) id: u64,
    pub(super) holder: NodeName,
    pub(super) request: Request,
}

/// The result of a [`Fetch`]: a response with its payload, or `None` if the request failed.
pub(super) type Fetched<'a> = Option<(Response, &'a [u8])>;

/// The effect of a response.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The response belongs to an earlier request.
    Ignored,
    /// The holder sent no list.
    Failed,
    Applied(Sequel),
}

pub(super) struct Follower {
    name: NodeName,
    codec: Codec,
    pub(super) replica: Replica,
    pub(super) has_inherited_flows: bool,
    holder: Option<NodeName>,
    is_urgent: bool,
    last_id: u64,
    is_waiting: bool,
    /// When the next request is due, which is also when the pending one times out.
    next_request: Instant,
}

impl Follower {
    pub(super) fn new(now: Instant, name: NodeName, codec: Codec) -> Follower {
        Follower {
            name,
            codec,
            replica: Replica::default(),
            has_inherited_flows: false,
            holder: None,
            is_urgent: false,
            last_id: 0,
            is_waiting: false,
            next_request: now,
        }
    }

    /// Fetches from `holder` from now on. A change abandons the pending request.
    pub(super) fn follow(&mut self, now: Instant, holder: Option<&NodeName>, is_urgent: bool) {
        if self.holder.as_ref() != holder || self.is_urgent != is_urgent {
            (self.holder, self.is_urgent) = (holder.cloned(), is_urgent);
            (self.is_waiting, self.next_request) = (false, now);
        }
    }

    /// Discards a copy that is too old to be useful.
    pub(super) fn expire(&mut self, now: Instant) {
        if self.replica.last_batch().is_some_and(|(at, _)| now >= *at + MAX_COPY_AGE) {
            self.replica = Replica::default();
        }
    }

    /// Returns the request that is due, if any.
    pub(super) fn poll(&mut self, now: Instant) -> Option<Fetch> {
        let holder = self.holder.as_ref()?;
        if now < self.next_request {
            return None;
        }
        self.last_id += 1;
        (self.is_waiting, self.next_request) = (true, now + REQUEST_TIMEOUT);
        let request = Request {
            address: self.codec.address,
            node: self.name.to_string(),
            position: self.replica.position(),
            flows: self.replica.len() as u64,
            has_inherited_flows: self.has_inherited_flows,
        };
        Some(Fetch { id: self.last_id, holder: holder.clone(), request })
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.holder.is_some().then_some(self.next_request)
    }

    pub(super) fn receive(&mut self, now: Instant, id: u64, fetched: Fetched<'_>) -> Progress {
        if !self.is_waiting || id != self.last_id {
            return Progress::Ignored;
        }
        let (progress, delay) = match fetched {
            Some((Response::Batch(batch), payload)) => match self.codec.decode(now, payload) {
                Some(records) => {
                    let (sequel, is_first) = (batch.sequel, batch.is_first);
                    self.replica.apply(now, batch, records);
                    (Progress::Applied(sequel), self.delay_after(sequel, is_first))
                }
                None => (Progress::Failed, SLOW_POLL_INTERVAL),
            },
            // A new holder has no list until it has imported its copy.
            Some((Response::Unavailable, _)) => (Progress::Failed, POLL_INTERVAL),
            None => (Progress::Failed, SLOW_POLL_INTERVAL),
        };
        (self.is_waiting, self.next_request) = (false, now + delay);
        progress
    }

    fn delay_after(&self, sequel: Sequel, is_first: bool) -> Duration {
        match sequel {
            Sequel::More => Duration::ZERO,
            _ if self.is_urgent => URGENT_POLL_INTERVAL,
            // The holder learns only from the next request that a first batch has arrived.
            Sequel::Idle if !is_first => SLOW_POLL_INTERVAL,
            _ => POLL_INTERVAL,
        }
    }
}
