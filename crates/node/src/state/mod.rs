//! The small pieces of state that many services read. None of them depends on a service.

mod active_config;
mod by_address;
mod handles;
mod phase;
mod tasks;
mod ticks;
mod topics;

pub(crate) use self::active_config::{ActiveConfig, ReloadLock};
pub(crate) use self::by_address::ByAddress;
pub(crate) use self::handles::NodeHandles;
pub(crate) use self::phase::Phase;
pub(crate) use self::tasks::Tasks;
pub(crate) use self::ticks::{TICK, Ticks};
pub(crate) use self::topics::{TopicState, TopicStates};
