//! Cluster tests. Most run gossip state machines on a simulated network in virtual time, and some
//! run real nodes on the loopback interface.

mod accuracy;
mod bandwidth;
mod calls;
mod circuits;
mod counters;
mod dns_seeds;
mod encryption;
mod fabric;
mod failover;
mod forget;
mod health;
mod isolation;
mod loads;
mod long_windows;
mod loopback;
mod malformed;
mod many_keys;
mod measurements;
mod membership;
mod mixed;
mod overrides;
mod permits;
mod persistent_state;
mod purges;
mod push_pull;
mod quotas;
mod released;
mod replication;
mod scenarios;
mod shared_checks;
mod size;
mod support;
mod tickets;
mod translator;
mod versions;
mod wan;
mod world;

use tidegate_test_support::ports;
