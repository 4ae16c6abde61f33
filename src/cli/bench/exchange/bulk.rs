//! Bytes in one direction, as many as the path takes.

use std::sync::Arc;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{Done, Exchange};
use crate::cli::bench::connector::{Connector, Stream};
use crate::cli::bench::failure::Failure;

/// A direction of bulk.
struct Bulk {
    connector: Arc<Connector>,
    size: usize,
    /// Each exchange carries all of `size`, for there is a rate to keep; otherwise what one system call
    /// carries.
    whole: bool,
}

/// Sends.
pub(in crate::cli::bench) struct Upload(Bulk);

/// Receives.
pub(in crate::cli::bench) struct Download(Bulk);

impl Upload {
    pub(in crate::cli::bench) fn new(connector: Arc<Connector>, size: usize, whole: bool) -> Self {
        Upload(Bulk { connector, size, whole })
    }
}

impl Download {
    pub(in crate::cli::bench) fn new(connector: Arc<Connector>, size: usize, whole: bool) -> Self {
        Download(Bulk { connector, size, whole })
    }
}

/// A connection and the bytes to send, or the room to read into.
pub(in crate::cli::bench) type BulkConnection = (Box<dyn Stream>, Vec<u8>);

impl Bulk {
    async fn open(&self) -> Result<BulkConnection, Failure> {
        Ok((self.connector.open().await?.0, vec![0; self.size]))
    }
}

impl Exchange for Upload {
    type Connection = BulkConnection;

    async fn open(&self) -> Result<BulkConnection, Failure> {
        self.0.open().await
    }

    async fn exchange(&self, kept: &mut Option<BulkConnection>) -> Result<Done, Failure> {
        let (mut stream, bytes) = match kept.take() {
            Some(connection) => connection,
            None => self.open().await?,
        };
        let sent = match self.0.whole {
            true => {
                stream.write_all(&bytes).await?;
                stream.flush().await?;
                bytes.len()
            }
            false => stream.write(&bytes).await?,
        };
        *kept = Some((stream, bytes));
        Ok(Done { sent: sent as u64, ..Done::default() })
    }
}

impl Exchange for Download {
    type Connection = BulkConnection;

    async fn open(&self) -> Result<BulkConnection, Failure> {
        self.0.open().await
    }

    async fn exchange(&self, kept: &mut Option<BulkConnection>) -> Result<Done, Failure> {
        let (mut stream, mut room) = match kept.take() {
            Some(connection) => connection,
            None => self.open().await?,
        };
        let received = match self.0.whole {
            true => stream.read_exact(&mut room).await?,
            false => stream.read(&mut room).await?,
        };
        if received == 0 {
            return Err(Failure::closed());
        }
        *kept = Some((stream, room));
        Ok(Done { received: received as u64, ..Done::default() })
    }
}
