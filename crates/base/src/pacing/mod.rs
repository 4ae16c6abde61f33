//! The bandwidth limiter that the relay applies. It is here so that `net` does not depend on
//! `limits`, which re-exports these types.

mod cap_key;
mod pacer;

pub use cap_key::{CapKey, OwnerRequest, UsageReport};
pub use pacer::Pacer;
