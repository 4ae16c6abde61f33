//! Decides from the history of their roles whether a standby may replace a primary that still works.
//!
//! | Active server | Yields to |
//! | --- | --- |
//! | A Galera donor that has blocked writes for 5 s | A node that accepts writes |
//! | A Galera node whose checks have timed out for 5 s | A node that accepts writes |
//! | A Redis primary without replicas | A primary with replicas. After a failover, that server must have been a replica since it was last active |
//! | A server outside Galera whose checks have no result | A replica that was promoted since the last result |
//!
//! These rules only adjust a node's [`Observation`]s, so the nodes vote as in any other failover.

use std::time::{Duration, Instant};

use super::view::{Claim, Observation};
use super::writable::WritableHistory;
use crate::health::role::{Role, ServerRole};

/// How long an active Galera node may block writes, as a donor or because it is frozen. A switch
/// resets all sessions, which costs more than a brief pause does.
const MAX_BLOCKED_TIME: Duration = Duration::from_secs(5);

/// The past roles of a server, according to one node's checks.
#[derive(Clone, Copy, Debug, Default)]
pub struct RoleHistory {
    /// The server has been a replica since it was last active. A server of unknown history may be a
    /// replaced primary, so this starts as `false`.
    was_replica: bool,
    /// The server has been promoted at any time. As the writer, it is then the successor in a failover.
    was_promoted: bool,
    /// The last report was that of a replica, and the server has not restarted since.
    is_replica: bool,
    pub(super) promoted_at: Option<Instant>,
    /// The start of the last check that returned a role.
    reported_at: Option<Instant>,
    /// The end of the last check without a result.
    inconclusive_at: Option<Instant>,
    blocked_since: Option<Instant>,
    /// The last reported role was that of a writable Galera node.
    is_galera_writer: bool,
    /// The start of the first and the end of the last of the current run of timeouts.
    timeouts: Option<(Instant, Instant)>,
    /// The latest transaction of a donor that had unfinished work at its last check.
    busy_at_commit: Option<u64>,
    pub(super) writable: WritableHistory,
}

/// A database server as one node knows it.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    /// The last reported role, or `None` while the server is down.
    pub role: Option<ServerRole>,
    /// The earlier results.
    pub history: &'a RoleHistory,
}

/// Compares the standbys of a pool with its active server.
#[derive(Clone, Copy, Debug)]
pub struct Succession<'a> {
    incumbent: Server<'a>,
    /// A standby was promoted while the incumbent's role could not be read.
    is_superseded: bool,
    /// A standby was promoted, and has not been active since.
    has_promoted_standby: bool,
}

impl RoleHistory {
    /// Records the `role` that a check returned at `now`.
    pub fn record_role(&mut self, role: ServerRole, started_at: Instant, now: Instant) {
        let is_replica = role.rank(Role::Primary).is_none();
        if is_replica {
            (self.was_replica, self.promoted_at) = (true, None);
        } else if self.is_replica {
            (self.was_promoted, self.promoted_at) = (true, Some(now));
        }
        self.is_replica = is_replica;
        self.is_galera_writer = role.is_galera_writer();
        self.reported_at = Some(started_at);
        self.busy_at_commit = None;
        self.writable.record_role(role, started_at, now);
        if role == ServerRole::BlockedDonor {
            self.blocked_since.get_or_insert(started_at);
        } else {
            self.blocked_since = None;
        }
    }

    /// Records a donor with unfinished work, and returns its role. The donor is blocked if it has
    /// committed nothing since the previous such check.
    pub fn record_busy_donor(
        &mut self,
        last_committed: u64,
        started_at: Instant,
        now: Instant,
    ) -> ServerRole {
        let is_blocked = self.busy_at_commit == Some(last_committed);
        let role = if is_blocked { ServerRole::BlockedDonor } else { ServerRole::Donor };
        self.record_role(role, started_at, now);
        self.busy_at_commit = Some(last_committed);
        role
    }

    /// Records a failed check of any kind. `is_down` is the verdict after that check.
    pub fn record_failure(&mut self, is_down: bool) {
        self.writable.record_failure(is_down);
    }

    /// Records a check without a result, such as "Too many connections".
    pub fn record_inconclusive(&mut self, now: Instant) {
        self.inconclusive_at = Some(now);
    }

    /// Records a check that has timed out at `now`, which delays the replacement of a Galera writer.
    pub fn record_timeout(&mut self, started_at: Instant, now: Instant) {
        self.timeouts.get_or_insert((started_at, now)).1 = now;
    }

    /// Records any other conclusive result, including a refused connection.
    pub fn end_timeouts(&mut self) {
        self.timeouts = None;
    }

    /// Records a refused connection. A replica that is writable after a restart has probably lost
    /// its `read_only` setting, so that is not a promotion.
    pub fn record_refusal(&mut self) {
        self.is_replica = false;
        self.writable.record_failure(true);
    }

    /// Records that the server is the pool's writer, which uses up its promotion.
    pub fn record_active(&mut self) {
        (self.was_replica, self.promoted_at) = (false, None);
        self.writable.record_active();
    }

    /// A frozen node blocks the commits of all nodes until Galera evicts it, which takes 5 s by
    /// default. An earlier switch would save no write.
    fn is_briefly_frozen(&self) -> bool {
        self.is_galera_writer
            && self.timeouts.is_some_and(|(start, end)| end < start + MAX_BLOCKED_TIME)
    }

    /// Checks without a result count too, because blocked writes soon fill a server with connections.
    fn is_briefly_blocked(&self) -> bool {
        self.blocked_since.is_some_and(|since| {
            self.reported_at.max(self.inconclusive_at) < Some(since + MAX_BLOCKED_TIME)
        })
    }
}

impl Server<'_> {
    /// Whether this server was promoted after the last result of `incumbent`, which has been checked
    /// again since. Galera has no promotions, and its clients would only fill the next node.
    fn supersedes(self, incumbent: Server<'_>) -> bool {
        matches!(self.role, Some(ServerRole::Primary | ServerRole::ReplicatedPrimary))
            && !incumbent.role.is_some_and(ServerRole::is_galera_writer)
            && incumbent.history.reported_at < self.history.promoted_at
            && self.history.promoted_at <= incumbent.history.inconclusive_at
    }
}

impl<'a> Succession<'a> {
    /// `standbys` are the other servers that pass their checks and are not withdrawn.
    pub fn new(incumbent: Server<'a>, standbys: impl Iterator<Item = Server<'a>>) -> Self {
        let (mut is_superseded, mut has_promoted_standby) = (false, false);
        for standby in standbys {
            is_superseded |= standby.supersedes(incumbent);
            has_promoted_standby |= standby.history.promoted_at.is_some();
        }
        Succession { incumbent, is_superseded, has_promoted_standby }
    }

    /// Adjusts the observation of the active server.
    pub fn observe_incumbent(&self, observed: Observation) -> Observation {
        match observed {
            Observation::Up(_) | Observation::Pending if self.is_superseded => Observation::Down,
            Observation::Up(claim) if self.incumbent.history.is_briefly_blocked() => {
                let rank = ServerRole::Synced.rank(Role::Primary).unwrap_or(claim.rank);
                Observation::Up(Claim { rank, ..claim })
            }
            Observation::Down if self.incumbent.history.is_briefly_frozen() => Observation::Pending,
            _ => observed,
        }
    }

    /// Adjusts the observation of any other server.
    pub fn observe_standby(&self, standby: Server<'_>, observed: Observation) -> Observation {
        let Observation::Up(mut claim) = observed else { return observed };
        if self.is_superseded {
            // Another writable server must not take the place of the promoted one.
            if !standby.supersedes(self.incumbent) {
                claim.rank = 0;
            }
        } else if standby.role == Some(ServerRole::ReplicatedPrimary)
            && !standby.history.was_replica
        {
            // A former primary can return with a replica, until Sentinel discards its data.
            if let Some(rank) = self.incumbent.role.and_then(|role| role.rank(Role::Primary)) {
                // Any other incumbent may itself be the former primary, or a new and empty server.
                if self.incumbent.history.was_promoted {
                    claim.rank = claim.rank.min(rank);
                }
            } else if self.has_promoted_standby {
                claim.rank = 0;
            }
        }
        Observation::Up(claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::common::time;
    use crate::health::active::{Candidate, Choice, Decision, Electorate, PoolView, decide};

    /// The role and history after one check per second. Each character is a result: `p`rimary,
    /// primary with `R`eplicas, `r`eplica, `s`ynced, `d`onor, `b`locked donor, `f`ull, or down (`x`).
    /// `A` is a primary with replicas that is active at the time. A digit is the latest transaction
    /// of a busy donor.
    fn replay(results: &str, start: Instant) -> (Option<ServerRole>, RoleHistory) {
        let (mut role, mut history) = (None, RoleHistory::default());
        for (second, code) in (0..).zip(results.chars()) {
            let now = start + Duration::from_secs(second);
            let reported = match code {
                'f' => {
                    history.record_inconclusive(now);
                    continue;
                }
                'x' => {
                    history.record_refusal();
                    role = None;
                    continue;
                }
                '0'..='9' => {
                    role = Some(history.record_busy_donor(code.into(), now, now));
                    continue;
                }
                'p' => ServerRole::Primary,
                'R' | 'A' => ServerRole::ReplicatedPrimary,
                'r' => ServerRole::Replica,
                's' => ServerRole::Synced,
                'd' => ServerRole::Donor,
                _ => ServerRole::BlockedDonor,
            };
            history.record_role(*role.insert(reported), now, now);
            if code == 'A' {
                history.record_active();
            }
        }
        (role, history)
    }

    fn observe(server: Server<'_>, results: &str) -> Observation {
        let Some(role) = server.role else {
            return if results.ends_with('x') { Observation::Down } else { Observation::Pending };
        };
        role.rank(Role::Primary).map_or(Observation::Demoted, |rank| {
            Observation::Up(Claim { holds_lock: false, rank, is_preferred: !role.is_donor() })
        })
    }

    /// The index of the writer that a standalone node chooses, if the first server is active.
    fn writer(servers: &str) -> u64 {
        let (start, results) = (time::now(), Vec::from_iter(servers.split(' ')));
        let replayed: Vec<_> = results.iter().map(|results| replay(results, start)).collect();
        let servers: Vec<_> =
            replayed.iter().map(|(role, history)| Server { role: *role, history }).collect();
        let succession = Succession::new(servers[0], servers[1..].iter().copied());
        let mut view = PoolView { choice: Some(Choice::first(0)), ..PoolView::default() };
        for (id, (server, results)) in (0..).zip(servers.iter().zip(results)) {
            let observation = match id {
                0 => succession.observe_incumbent(observe(*server, results)),
                _ => succession.observe_standby(*server, observe(*server, results)),
            };
            view.candidates.push(Candidate { id, observation, is_withdrawn: false });
        }
        match decide(&view, &[], Electorate { voters: 1, connected: 1 }) {
            Decision::Issue(choice) => choice.backend,
            Decision::Keep | Decision::LacksMajority => 0,
        }
    }

    #[test]
    fn donor_yields_after_it_has_blocked_writes_for_five_seconds() {
        for (case, servers, expected) in [
            ("brief transfer", "sbbbbb s", 0),
            ("long transfer", "sbbbbbb s", 1),
            ("two brief transfers", "bbbbsbbbb s", 0),
            ("method that does not block", "sdddddddd s", 0),
            ("busy donor that commits", "s112233445566 s", 0),
            ("donor that is idle between its statements", "s1111d1111d1111 s", 0),
            ("busy donor that does not commit", "s1111111 s", 1),
            ("donor that has filled up", "sbfffff s", 1),
            ("successor that is blocked too", "sbbbbbb b", 0),
            ("synced node before another donor", "sbbbbbb d s", 2),
        ] {
            assert_eq!(writer(servers), expected, "{case}");
        }
    }

    #[test]
    fn redis_primary_outranks_a_working_writer_only_after_it_was_a_replica() {
        for (case, servers, expected) in [
            ("planned failover", "AAp rpR", 1),
            ("replaced primary returns", "rrppp AAxxR", 0),
            ("it was a replica only before its term", "rrppp rAxxR", 0),
            ("the failover preceded this node's start", "pp RR", 1),
            ("an empty server took over during a stall", "ppppp AAxxR", 1),
            ("a replica that restarted as a primary took over", "rxppp AAxxR", 1),
            ("it has been demoted and promoted again", "rpppp AxRrR", 1),
            ("the successor is down", "rpppx ppppp AxxRR", 2),
            ("a replica has replaced the successor", "rpppx AxxRR rrrrp", 2),
        ] {
            assert_eq!(writer(servers), expected, "{case}");
        }
    }

    #[test]
    fn full_server_yields_only_to_a_replica_that_was_promoted_meanwhile() {
        for (case, servers, expected) in [
            ("switchover", "pff rrp", 1),
            ("full since this node started", "fff rrp", 1),
            ("no promotion", "pff rrr", 0),
            ("not checked since the promotion", "pf rrp", 0),
            ("writable after the promotion", "pppf rppp", 0),
            ("always writable", "pff ppp", 0),
            ("writable after a restart", "pff rxp", 0),
            ("another writable server", "pff ppp rrp", 2),
            ("Galera", "sff rrs sss", 0),
            ("replica of a Galera cluster", "sff rrp", 0),
        ] {
            assert_eq!(writer(servers), expected, "{case}");
        }
    }
}
