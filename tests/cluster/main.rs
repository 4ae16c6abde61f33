//! Clusters: many gossip machines on a simulated fabric in virtual time, and real ones on loopback.

mod alone;
mod bandwidth;
mod bars;
mod calls;
mod circuits;
mod counters;
mod crowd;
mod fabric;
mod failover;
mod far;
mod forget;
mod health;
mod lasting;
mod loads;
mod loopback;
mod malformed;
mod measure;
mod membership;
mod memory;
mod mixed;
mod names;
mod overrides;
mod permits;
#[path = "../support/ports.rs"]
mod ports;
mod push_pull;
mod released;
mod scenarios;
mod sealed;
mod sharing;
mod support;
mod tickets;
mod translator;
mod versions;
mod world;
