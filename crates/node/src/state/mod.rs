//! The small pieces of state that many services read. None of them depends on a service.

mod active_config;
mod handles;
mod phase;
mod tasks;

pub(crate) use self::active_config::{ActiveConfig, ReloadLock};
pub(crate) use self::handles::NodeHandles;
pub(crate) use self::phase::Phase;
pub(crate) use self::tasks::Tasks;
