//! The holder's side of permits. For each key on which this node holds or needs permits, it tracks
//! the last report and the waiting requests.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::time::{Duration, Instant};

use super::{FORGED, Grant, HolderReport, TIGHT};
use crate::base::Actor;
use crate::cluster::limits::requests::RequestId;
use crate::traffic::{CapKey, PermitUsage, spare};

/// Maximum number of concurrently claimed keys. No permits are requested for further keys.
const MOST: usize = 1 << 19;
/// Delay before returning idle permits, or the permits of a key that has no new connections.
const LINGER: Duration = Duration::from_secs(1);
/// Above this number of keys, an unused key keeps no spare permits.
const MANY: usize = 1 << 17;
/// Interval at which all held permits are reported again.
pub const REFRESH: Duration = Duration::from_secs(30);
/// How long a permit is reserved for the request that was granted it.
const PROMISED_FOR: Duration = Duration::from_millis(10);
/// Delay before requesting spare permits again from an owner that had none.
const ASK_AGAIN: Duration = Duration::from_millis(100);
/// Minimum and maximum delay between attempts to reach an owner.
const AGAIN: Duration = Duration::from_millis(5);
const AT_MOST: Duration = Duration::from_secs(1);
/// Number of round trips that a request waits for other nodes to return permits.
const CONTESTED: u32 = 4;
/// Waiting requests are reported again after `1 / WAITED` of the oldest request's wait time.
/// Without this backoff, many requests waiting for one owner would saturate the links.
const WAITED: u32 = 4;

/// This node's permit claims for all keys.
#[derive(Debug, Default)]
pub struct Borrower {
    claims: HashMap<CapKey, Claim>,
    /// Sequence number shared by all keys.
    seq: u64,
    dirty: VecDeque<CapKey>,
    timers: BinaryHeap<Reverse<(Instant, CapKey)>>,
    /// Round-robin queue of keys to report again, each with its claim's `created` number. Entries
    /// for finished claims are dropped when they reach the front.
    refreshes: VecDeque<(CapKey, u64)>,
}

/// This node's claim on the permits of one key.
#[derive(Debug)]
struct Claim {
    /// The sequence number at which the claim was created.
    created: u64,
    cap: u32,
    life: u64,
    owners: [Option<Actor>; 2],
    taken: [u32; 2],
    /// The last reported value of `taken`. An owner considers permits to be in flight until they
    /// are reported as taken.
    reported_taken: [u32; 2],
    acked: [u64; 2],
    /// The last report.
    last: HolderReport,
    reported_at: Option<Instant>,
    tries: u32,
    /// Time of the oldest report that the primary has not acknowledged.
    unanswered_since: Option<Instant>,
    waiting: VecDeque<Waiter>,
    /// How long requests wait for other nodes to return permits.
    contested: Duration,
    /// Permits in use, as last read.
    last_used: u32,
    /// When the last connection arrived.
    last_arrival: Option<Instant>,
    /// Permits reserved for granted requests that have not yet taken them.
    promised: u32,
    promised_until: Option<Instant>,
    eager_until: Option<Instant>,
    /// The eager flag as last passed to the permit store.
    store_eager: bool,
    idle_since: Option<Instant>,
    /// Forces a report even if nothing has changed.
    must_report: bool,
    dirty: bool,
    timer: Option<Instant>,
}

/// A request that waits for a permit.
#[derive(Debug)]
struct Waiter {
    request: RequestId,
    since: Instant,
    /// Reports with a higher sequence number include this request in `needed`.
    after: u64,
}

/// Effects of a grant.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GrantResult {
    /// Permits to add.
    pub permits: u32,
    /// The limit that the permits belong to.
    pub cap: u32,
    /// Requests that receive a permit.
    pub granted: Vec<RequestId>,
    /// Requests that are rejected.
    pub refused: Vec<RequestId>,
    /// The round-trip time to the owner, if it can be measured.
    pub round_trip: Option<Duration>,
}

impl Claim {
    fn new(created: u64, cap: u32) -> Self {
        Claim {
            created,
            cap,
            life: 0,
            owners: [None; 2],
            taken: [0; 2],
            reported_taken: [0; 2],
            acked: [0; 2],
            last: HolderReport {
                life: 0,
                seq: 0,
                used: 0,
                held: 0,
                needed: 0,
                wanted: 0,
                cap,
                taken: 0,
                eager: false,
                instead: false,
            },
            reported_at: None,
            tries: 0,
            unanswered_since: None,
            waiting: VecDeque::new(),
            contested: Duration::ZERO,
            last_used: 0,
            last_arrival: None,
            promised: 0,
            promised_until: None,
            eager_until: None,
            store_eager: false,
            idle_since: None,
            must_report: false,
            dirty: false,
            timer: None,
        }
    }

    /// Updates the permit usage. An increase consumes the reserved permits first.
    fn update_usage(&mut self, now: Instant, usage: &PermitUsage) {
        let before = std::mem::replace(&mut self.last_used, usage.used);
        self.promised = self.promised.saturating_sub(usage.used.saturating_sub(before));
        if usage.arrived || before.max(usage.used) > 0 {
            self.last_arrival = Some(now);
        }
        if self.promised == 0 || self.promised_until.is_some_and(|until| until <= now) {
            (self.promised, self.promised_until) = (0, None);
        }
    }

    /// Returns the permits needed for open and waiting connections, and the number of spare
    /// permits. There are no spares if the key has been idle, or if other nodes are waiting.
    fn needs(&self, now: Instant, usage: &PermitUsage) -> (u32, u32) {
        let waiting = self.waiting.len() as u32;
        let needed = usage.used.saturating_add(self.promised).saturating_add(waiting);
        let lately = self.last_arrival.is_some_and(|at| now < at + LINGER);
        let none = needed == 0 && !lately || self.eager_until.is_some();
        (needed, if none { 0 } else { spare(needed, usage.reserve) })
    }

    fn unacked(&self) -> bool {
        self.owners
            .iter()
            .zip(self.acked)
            .any(|(owner, acked)| owner.is_some() && acked < self.last.seq)
    }
}

impl Borrower {
    /// Marks `key` dirty because its permit usage has changed.
    pub fn touch(&mut self, key: CapKey, usage: Option<PermitUsage>) {
        if !self.claims.contains_key(&key) {
            // A key without a claim needs a report only if permits are held.
            let Some(usage) = usage.filter(|usage| usage.held > 0) else { return };
            if self.claims.len() >= MOST {
                return;
            }
            self.begin(key, usage.cap);
        }
        self.mark_dirty(key);
    }

    /// Queues `request` for a permit of `key`. Returns `false` if there are too many keys.
    pub fn wait(&mut self, now: Instant, key: CapKey, cap: u32, request: RequestId) -> bool {
        if !self.claims.contains_key(&key) {
            if self.claims.len() >= MOST {
                return false;
            }
            self.begin(key, cap);
        }
        if let Some(claim) = self.claims.get_mut(&key) {
            claim.cap = cap;
            claim.waiting.push_back(Waiter { request, since: now, after: self.seq });
        }
        self.mark_dirty(key);
        true
    }

    fn begin(&mut self, key: CapKey, cap: u32) {
        self.seq += 1;
        self.claims.insert(key, Claim::new(self.seq, cap));
        self.refreshes.push_back((key, self.seq));
    }

    fn mark_dirty(&mut self, key: CapKey) {
        if let Some(claim) = self.claims.get_mut(&key)
            && !std::mem::replace(&mut claim.dirty, true)
        {
            self.dirty.push_back(key);
        }
    }

    /// Marks all keys dirty because their owners may have changed.
    pub fn touch_all(&mut self) {
        let keys: Vec<CapKey> = self.claims.keys().copied().collect();
        keys.into_iter().for_each(|key| self.mark_dirty(key));
    }

    /// Takes the next dirty key.
    pub fn next_dirty(&mut self) -> Option<CapKey> {
        let key = self.dirty.pop_front()?;
        if let Some(claim) = self.claims.get_mut(&key) {
            claim.dirty = false;
        }
        Some(key)
    }

    /// Whether any key is dirty.
    pub fn any_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// When the next timer is due.
    pub fn due(&self) -> Option<Instant> {
        self.timers.peek().map(|Reverse((at, _))| *at)
    }

    /// Marks the keys whose timers have expired as dirty.
    pub fn tick(&mut self, now: Instant) {
        while let Some(&Reverse((at, key))) = self.timers.peek()
            && at <= now
        {
            self.timers.pop();
            if let Some(claim) = self.claims.get_mut(&key)
                && claim.timer == Some(at)
            {
                claim.timer = None;
                self.mark_dirty(key);
            }
        }
    }

    /// Schedules reports for the keys that are due within `span`, so that every key is reported
    /// once per [`REFRESH`].
    pub fn refresh(&mut self, span: Duration) {
        let part = span.as_secs_f64() / REFRESH.as_secs_f64();
        for _ in 0..(self.refreshes.len() as f64 * part).ceil() as usize {
            let Some((key, created)) = self.refreshes.pop_front() else { return };
            if let Some(claim) = self.claims.get_mut(&key)
                && claim.created == created
            {
                claim.must_report |= claim.last.held > 0;
                self.refreshes.push_back((key, created));
                self.mark_dirty(key);
            }
        }
    }

    /// Removes and returns the requests waiting on `key`. Used when no owner is responsive.
    pub fn give_up(&mut self, key: CapKey) -> Vec<RequestId> {
        let waiting = self.claims.get_mut(&key).map(|claim| std::mem::take(&mut claim.waiting));
        waiting.into_iter().flatten().map(|waiter| waiter.request).collect()
    }

    /// Returns how many permits of `key` to keep if some should be returned. Idle permits are
    /// returned immediately if other nodes are waiting, and otherwise after a delay. Call this
    /// before reporting the key. `waits` returns whether a request is still pending.
    pub fn permits_to_keep(
        &mut self,
        now: Instant,
        key: CapKey,
        usage: &PermitUsage,
        waits: impl Fn(RequestId) -> bool,
    ) -> Option<u32> {
        let many = self.claims.len() > MANY;
        let claim = self.claims.get_mut(&key)?;
        claim.waiting.retain(|waiter| waits(waiter.request));
        claim.update_usage(now, usage);
        claim.eager_until = claim.eager_until.filter(|until| *until > now);
        let (needed, to_spare) = claim.needs(now, usage);
        let keep = needed + to_spare;
        let idle = usage.held > needed + 2 * to_spare;
        if to_spare == 0 || many && needed == 0 {
            return (usage.held > needed).then_some(needed);
        }
        if !idle {
            claim.idle_since = None;
        } else if now >= *claim.idle_since.get_or_insert(now) + LINGER {
            claim.idle_since = None;
            return Some(keep);
        }
        None
    }

    /// Returns the reports for `key` that are due to its primary and backup. `usage` is the local
    /// usage, and `quiet` returns whether a node is unresponsive.
    pub fn report(
        &mut self,
        now: Instant,
        key: CapKey,
        usage: &PermitUsage,
        owners: [Option<Actor>; 2],
        round_trip: Duration,
        quiet: impl Fn(Actor) -> bool,
    ) -> [Option<(Actor, HolderReport)>; 2] {
        let Some(claim) = self.claims.get_mut(&key) else { return [None; 2] };
        let PermitUsage { used, held, cap, .. } = *usage;
        claim.cap = cap;
        let moved = owners != claim.owners;
        if moved {
            self.seq += 1;
            (claim.life, claim.owners) = (self.seq, owners);
            (claim.taken, claim.acked, claim.tries) = ([0; 2], [0; 2], 0);
            (claim.reported_taken, claim.unanswered_since) = ([0; 2], None);
        }
        claim.contested = AGAIN.max(round_trip) * CONTESTED;
        let (needed, to_spare) = claim.needs(now, usage);
        let since = claim.reported_at.map_or(Duration::MAX, |at| now.saturating_duration_since(at));
        let patience = AGAIN.max(round_trip * 3 / 2);
        let again = (patience * (1 << claim.tries.min(8))).min(AT_MOST);
        let waited = claim.waiting.front().map(|first| now.saturating_duration_since(first.since));
        let (waiting, repeat) =
            (waited.is_some(), patience.max(waited.unwrap_or_default() / WAITED));
        let short = held > 0 && held.saturating_sub(needed) < to_spare.div_ceil(2);
        let unanswered = claim.unacked() && !moved;
        let news = held != claim.last.held
            || claim.taken != claim.reported_taken
            || moved && (held > 0 || waiting)
            || claim.must_report
            || waiting && (needed > claim.last.needed || since >= repeat)
            || short && (since >= ASK_AGAIN || needed + to_spare > claim.last.wanted);
        let mut reports = [None; 2];
        if news || unanswered && since >= again {
            self.seq += 1;
            let silent_for =
                now.saturating_duration_since(*claim.unanswered_since.get_or_insert(now));
            let instead = waiting && (silent_for >= patience || owners[0].is_some_and(quiet));
            claim.tries = if unanswered { claim.tries + 1 } else { 0 };
            claim.must_report = false;
            claim.reported_at = Some(now);
            claim.reported_taken = claim.taken;
            claim.last = HolderReport {
                life: claim.life,
                seq: self.seq,
                used,
                held,
                needed,
                wanted: needed + to_spare,
                cap,
                taken: 0,
                eager: claim.eager_until.is_some(),
                instead: false,
            };
            for i in 0..2 {
                let report = HolderReport {
                    taken: claim.taken[i],
                    instead: instead && i == 1,
                    ..claim.last
                };
                reports[i] = owners[i].map(|to| (to, report));
            }
        }
        if held == 0 && needed == 0 && claim.last.held == 0 && !claim.unacked() {
            self.claims.remove(&key);
            return reports;
        }
        let unanswered = claim.unacked().then(|| match reports[0] {
            Some(_) => now + patience,
            None => now + again.saturating_sub(since).max(patience),
        });
        let timers = [
            unanswered,
            waiting.then_some(now + repeat.saturating_sub(since).max(AGAIN)),
            claim.idle_since.map(|since| since + LINGER),
            claim.last_arrival.filter(|_| used == 0 && held > 0).map(|at| at + LINGER),
            claim.promised_until,
            claim.eager_until,
            short.then_some(now + ASK_AGAIN),
        ];
        if let Some(at) = timers.into_iter().flatten().min()
            && claim.timer.is_none_or(|set| at < set)
        {
            claim.timer = Some(at);
            self.timers.push(Reverse((at, key)));
        }
        reports
    }

    /// Applies a grant from `owner`. Returns `None` if this node has no claim on `key`, or does not
    /// consider `owner` to be one of the key's owners.
    pub fn receive(
        &mut self,
        now: Instant,
        key: CapKey,
        owner: Actor,
        grant: &Grant,
        usage: &PermitUsage,
    ) -> Option<GrantResult> {
        let claim = self.claims.get_mut(&key)?;
        let i = claim.owners.iter().position(|known| *known == Some(owner))?;
        // A forged datagram can give the owner a life or sequence number that this node never sent.
        // The owner would then discard real reports as stale, so start a later life.
        let reported = (claim.life, claim.last.seq);
        if (grant.life, grant.seq) > reported && grant.life.max(grant.seq) < FORGED {
            self.seq = self.seq.max(grant.life).max(grant.seq) + 1;
            (claim.life, claim.taken, claim.acked) = (self.seq, [0; 2], [0; 2]);
            (claim.reported_taken, claim.must_report) = ([0; 2], true);
            self.mark_dirty(key);
            return Some(GrantResult::default());
        }
        if grant.life != claim.life || grant.seq > claim.last.seq {
            return Some(GrantResult::default());
        }
        let mut result = GrantResult { cap: claim.cap, ..GrantResult::default() };
        if grant.seq == claim.last.seq && claim.acked[i] < grant.seq && claim.tries == 0 {
            result.round_trip = claim.reported_at.map(|at| now.saturating_duration_since(at));
        }
        claim.acked[i] = claim.acked[i].max(grant.seq);
        let more = grant.given.wrapping_sub(claim.taken[i]);
        if more as i32 > 0 {
            claim.taken[i] = grant.given;
            result.permits = more;
        }
        if grant.tight {
            claim.eager_until = Some(now + TIGHT);
        }
        claim.must_report |= grant.recall;
        if i == 0 {
            claim.unanswered_since = None;
        }
        claim.update_usage(now, usage);
        let free = usage.held.saturating_add(result.permits) - usage.used;
        let free = free.saturating_sub(claim.promised);
        for _ in 0..free {
            let Some(waiter) = claim.waiting.pop_front() else { break };
            claim.promised += 1;
            claim.promised_until = Some(now + PROMISED_FOR);
            result.granted.push(waiter.request);
        }
        // A request that arrived after the acknowledged report may still get a permit. An owner
        // that has suspended lending sends neither `full` nor `tight`.
        let refused = |waiter: &Waiter| {
            let long = now.saturating_duration_since(waiter.since) >= claim.contested;
            waiter.after < grant.seq && (grant.full || grant.tight && long)
        };
        let refused = claim.waiting.partition_point(refused);
        result.refused.extend(claim.waiting.drain(..refused).map(|waiter| waiter.request));
        self.mark_dirty(key);
        Some(result)
    }

    /// Returns whether other nodes are waiting for `key`, if that changed since the last call.
    pub fn eager_change(&mut self, key: CapKey) -> Option<bool> {
        let claim = self.claims.get_mut(&key)?;
        let eager = claim.eager_until.is_some();
        (std::mem::replace(&mut claim.store_eager, eager) != eager).then_some(eager)
    }

    /// Returns the limit of a claimed key.
    pub fn cap(&self, key: CapKey) -> Option<u32> {
        self.claims.get(&key).map(|claim| claim.cap)
    }

    /// Returns a zero report, for an owner that lends permits of a key this node has no claim on.
    pub fn empty_report(&mut self) -> HolderReport {
        self.seq += 1;
        HolderReport { life: self.seq, seq: self.seq, ..Claim::new(0, 0).last }
    }

    /// Whether there is a claim on `key`.
    pub fn has(&self, key: CapKey) -> bool {
        self.claims.contains_key(&key)
    }

    /// Returns the number of claimed keys.
    pub fn len(&self) -> usize {
        self.claims.len()
    }

    /// Whether there are no claims.
    pub fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }
}

#[cfg(test)]
mod tests;
