//! The roles of replicated database servers, and how well each one suits a pool.

/// The role that a pool requires of its backends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A server that accepts writes.
    Primary,
    /// A replica, and never the primary.
    Replica,
    /// A replica, or the primary while no replica is up to date.
    PreferReplica,
}

/// The role that a working server reports to a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRole {
    /// A primary that holds Patroni's leader lock.
    LockHolder,
    /// A Redis primary with online replicas.
    ReplicatedPrimary,
    /// A server that accepts writes, without evidence that others follow it.
    Primary,
    /// A writable Galera node, which is both a primary and a replica.
    Synced,
    /// A writable Galera node that sends a state transfer, or catches up after one.
    Donor,
    /// A Galera donor whose transfer or read lock blocks its writes.
    BlockedDonor,
    /// A read-only server.
    Replica,
    /// A read-only server that currently does not keep up with its primary.
    StaleReplica,
    /// A server that must receive no clients, such as one with Patroni's `noloadbalance` tag.
    Reserved,
}

/// A server's statement about itself. Unlike an error, it takes effect without `rise` or `fall`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleReport {
    /// The server works, and has this role.
    Serving(ServerRole),
    /// A writable Galera donor with unfinished work. It is blocked if it does not commit.
    BusyDonor {
        /// The number of the server's latest transaction.
        last_committed: u64,
    },
    /// The database is stopped, or is not a working member of its cluster.
    Stopped,
}

impl ServerRole {
    /// How well the server suits a pool that requires `wanted`. The pool uses the backends with the
    /// highest rank, and never a backend without one.
    pub fn rank(self, wanted: Role) -> Option<u8> {
        match wanted {
            Role::Primary => self.primary_rank(),
            Role::Replica => self.replica_rank(),
            Role::PreferReplica => self.replica_rank().or(self.primary_rank()),
        }
    }

    /// Whether the database's own consensus has made this server the primary.
    pub fn holds_lock(self) -> bool {
        self == ServerRole::LockHolder
    }

    /// Whether the server stops accepting writes when it loses contact with most of its cluster.
    pub fn fences_itself(self) -> bool {
        self.holds_lock() || self.is_galera_writer()
    }

    /// Whether the server is the last choice as a new writer. A donor that accepts writes has the
    /// rank of a synced node, so that a writer stays active when it starts to donate.
    pub fn is_donor(self) -> bool {
        matches!(self, ServerRole::Donor | ServerRole::BlockedDonor)
    }

    /// Whether the server is a member of a Galera cluster that is not read-only.
    pub(super) fn is_galera_writer(self) -> bool {
        self == ServerRole::Synced || self.is_donor()
    }

    /// In a planned failover, the old Redis primary claims its role for about 10 s after its
    /// replicas have moved to the new one.
    fn primary_rank(self) -> Option<u8> {
        match self {
            ServerRole::LockHolder | ServerRole::ReplicatedPrimary => Some(2),
            ServerRole::Primary | ServerRole::Synced | ServerRole::Donor => Some(1),
            ServerRole::BlockedDonor => Some(0),
            ServerRole::Replica | ServerRole::StaleReplica | ServerRole::Reserved => None,
        }
    }

    /// These ranks enclose those of the primaries, which `prefer_replica` compares them with.
    fn replica_rank(self) -> Option<u8> {
        match self {
            ServerRole::Replica | ServerRole::Synced => Some(3),
            ServerRole::StaleReplica | ServerRole::Donor | ServerRole::BlockedDonor => Some(0),
            ServerRole::LockHolder
            | ServerRole::ReplicatedPrimary
            | ServerRole::Primary
            | ServerRole::Reserved => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ServerRole::*;
    use super::*;

    #[test]
    fn each_pool_ranks_the_servers_that_it_accepts() {
        for (wanted, best_first) in [
            (Role::Primary, &[ReplicatedPrimary, Primary, Replica][..]),
            (Role::Primary, &[Donor, BlockedDonor, Replica]),
            (Role::Replica, &[Replica, StaleReplica, LockHolder]),
            (Role::Replica, &[Synced, Donor, Primary]),
            (Role::PreferReplica, &[Replica, ReplicatedPrimary, Primary, StaleReplica, Reserved]),
        ] {
            let ranks: Vec<_> = best_first.iter().map(|role| role.rank(wanted)).collect();
            assert!(ranks.is_sorted_by(|a, b| a > b), "{wanted:?}: {ranks:?}");
            assert_eq!(ranks.last(), Some(&None), "{wanted:?}");
        }
    }

    #[test]
    fn writer_that_starts_to_donate_is_not_outranked() {
        assert_eq!(Donor.rank(Role::Primary), Synced.rank(Role::Primary));
    }
}
