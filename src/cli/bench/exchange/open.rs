//! A connection and its end, with nothing in between.

use std::sync::Arc;

use super::{Done, Exchange};
use crate::cli::bench::connector::Connector;
use crate::cli::bench::failure::Failure;

/// Connects, TLS included, and closes.
pub(in crate::cli::bench) struct Open(pub(in crate::cli::bench) Arc<Connector>);

impl Exchange for Open {
    type Connection = ();
    const KEEPS: bool = false;

    /// Only to see whether it can be done.
    async fn open(&self) -> Result<(), Failure> {
        self.0.open().await.map(drop)
    }

    async fn exchange(&self, _: &mut Option<()>) -> Result<Done, Failure> {
        self.open().await.map(|()| Done::default())
    }
}
