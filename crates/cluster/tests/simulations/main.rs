//! Cluster tests. Most run gossip state machines on a simulated network in virtual time, and some
//! run real nodes on the loopback interface.

mod backends;
mod calls;
mod cpu;
mod dns_seeds;
mod encryption;
mod fabric;
mod floating_ips;
mod limits;
mod loopback;
mod malformed;
mod measurements;
mod membership;
mod mixed;
mod overrides;
mod persistent_state;
mod purges;
mod released;
mod replication;
mod scenarios;
mod size;
mod support;
mod tickets;
mod translator;
mod versions;
mod world;

use tidegate_test_support::ports;
