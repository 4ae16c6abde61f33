//! On-demand names: which names to ask about, the `ask` request, and when to give up a name.

mod ask;
mod gate;
mod review;
mod takeover;

pub use ask::AskClient;
pub use gate::{AskGate, DemandOutcome, is_orderable};
pub use review::{Permission, Review, review};
pub use takeover::Takeovers;
