//! Rate and concurrency limits.

mod cluster_bandwidth;
mod limited_clients;
mod overload;
pub(super) mod queuing;
mod quotas;
mod rejections;
mod user_limits;
mod zones;
