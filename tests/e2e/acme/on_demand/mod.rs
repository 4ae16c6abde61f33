//! On-demand certificates on three nodes.

mod background;
mod expiry;
mod failures;
mod fixture;
mod flood;
mod orders;
