//! Session ticket secrets.

mod rotation;

pub(super) use rotation::generate;
pub use rotation::{
    LocalRotation, MOST_PER_EPOCH, MakerRank, MergeResult, RandomSource, Rotation, SETTLE, rank,
    system_random,
};
