//! The traffic patterns. Each pattern returns the counts that its clients and backends saw.

pub(super) mod bandwidth;
mod cache;
mod fairness;
mod limits;
mod queues;
mod rates;
mod selection;

use super::counts::Count;
use super::site::Site;

/// The function that [`Traffic::send`] calls for a pattern describes that pattern.
#[derive(Clone, Copy, Debug)]
pub(super) enum Traffic {
    Spread { tolerance: Option<usize> },
    Affinity,
    DrainedAffinity,
    ThreeFreeBackends,
    BackToBack,
    Burst { per_backend: usize },
    Quota { admitted: usize },
    SuddenBatch { rate: usize, burst: usize },
    DelayedBatch { requests: usize },
    Countdown { quota: usize },
    Outage { quota: usize },
    ArrivalOrder,
    BusyNode,
    Backlog { per_backend: usize },
    StickyQueue,
    FairOrder,
    Reserve,
    CacheReads,
    CacheWrites,
    ShortTransfers,
    LongTransfers,
}

impl Traffic {
    pub(super) async fn send(self, site: &mut Site<'_>) -> Vec<Count> {
        match self {
            Traffic::Spread { tolerance } => selection::spread(site, tolerance).await,
            Traffic::Affinity => selection::affinity(site).await,
            Traffic::DrainedAffinity => selection::drained_affinity(site).await,
            Traffic::ThreeFreeBackends => limits::three_free_backends(site).await,
            Traffic::BackToBack => limits::back_to_back(site).await,
            Traffic::Burst { per_backend } => limits::burst(site, per_backend).await,
            Traffic::Quota { admitted } => limits::quota(site, admitted).await,
            Traffic::SuddenBatch { rate, burst } => rates::sudden_batch(site, rate, burst).await,
            Traffic::DelayedBatch { requests } => rates::delayed_batch(site, requests).await,
            Traffic::Countdown { quota } => rates::countdown(site, quota).await,
            Traffic::Outage { quota } => rates::outage(site, quota).await,
            Traffic::ArrivalOrder => queues::arrival_order(site).await,
            Traffic::BusyNode => queues::busy_node(site).await,
            Traffic::Backlog { per_backend } => queues::backlog(site, per_backend).await,
            Traffic::StickyQueue => queues::sticky_queue(site).await,
            Traffic::FairOrder => fairness::fair_order(site).await,
            Traffic::Reserve => fairness::reserve(site).await,
            Traffic::CacheReads => cache::reads(site).await,
            Traffic::CacheWrites => cache::writes(site).await,
            Traffic::ShortTransfers => bandwidth::short_transfers(site).await,
            Traffic::LongTransfers => bandwidth::long_transfers(site).await,
        }
    }

    /// Only the patterns that depend on time are repeated, because a stalled host distorts them.
    pub(super) fn attempts(self) -> usize {
        match self {
            Traffic::ShortTransfers
            | Traffic::LongTransfers
            | Traffic::SuddenBatch { .. }
            | Traffic::FairOrder
            | Traffic::Reserve => 3,
            _ => 1,
        }
    }
}
