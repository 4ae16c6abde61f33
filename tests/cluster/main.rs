//! Cluster tests. Most run gossip state machines on a simulated network in virtual time, and some
//! run real nodes on the loopback interface.

mod isolation;
mod bandwidth;
mod accuracy;
mod calls;
mod circuits;
mod counters;
mod many_keys;
mod fabric;
mod failover;
mod wan;
mod forget;
mod health;
mod long_windows;
mod loads;
mod loopback;
mod malformed;
mod measurements;
mod membership;
mod persistent_state;
mod mixed;
mod dns_seeds;
mod overrides;
mod permits;
#[path = "../support/ports.rs"]
mod ports;
mod push_pull;
mod quotas;
mod released;
mod scenarios;
mod encryption;
mod shared_checks;
mod support;
mod tickets;
mod translator;
mod versions;
mod world;
