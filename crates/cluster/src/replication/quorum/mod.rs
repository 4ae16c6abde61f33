//! Agreement on the newest revision and on the nodes that vote, by Paxos with reconfiguration.
//!
//! The cluster makes a chain of [`Decision`]s. The voters of each decision choose the next one in an
//! instance of single-decree Paxos. `docs/internals/shared-config.md` specifies the protocol, and
//! `tests/e2e/shared_config/quorum.pml` models it. This module does no I/O and reads no clock.

mod acceptor;
mod decision;
mod resignation;
mod round;
mod survey;
#[cfg(test)]
mod tests;

pub use acceptor::{Acceptor, Ballot, QuorumRequest, Vote};
pub use decision::{Decision, Rank, Voter, VoterId};
pub use resignation::Resignation;
pub use round::Round;
pub use survey::{Lifecycle, Survey, VoterStatus};
