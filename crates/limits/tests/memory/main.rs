//! A single limiter under a flood. Tests of multiple limiters and their gossip are in
//! `crates/cluster/tests/simulations`. Every run prints its seed; set `SIM_SEED` to replay one.

mod allocations;
mod flood;
