//! A request of some size, and as many bytes back.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead as _, AsyncWrite as _, ReadBuf};

use super::{Done, Exchange};
use crate::cli::bench::connector::{Connector, Stream};
use crate::cli::bench::failure::Failure;

/// Bytes of a request that are sent at once, and of an answer that are read at once.
const PIECE: usize = 64 * 1024;

/// Sends `size` bytes and waits for as many.
pub(in crate::cli::bench) struct Echo {
    pub(in crate::cli::bench) connector: Arc<Connector>,
    pub(in crate::cli::bench) size: usize,
    /// Use the connection again.
    pub(in crate::cli::bench) keep: bool,
}

/// A connection, what is sent on it and what is read from it.
pub(in crate::cli::bench) struct EchoConnection {
    stream: Box<dyn Stream>,
    request: Vec<u8>,
    room: Vec<u8>,
}

impl Exchange for Echo {
    type Connection = EchoConnection;

    async fn open(&self) -> Result<EchoConnection, Failure> {
        let (stream, _) = self.connector.open().await?;
        let piece = self.size.min(PIECE);
        // One more, to see what is no echo.
        Ok(EchoConnection { stream, request: vec![b'.'; piece], room: vec![0; piece + 1] })
    }

    async fn exchange(&self, kept: &mut Option<EchoConnection>) -> Result<Done, Failure> {
        let mut connection = match kept.take() {
            Some(connection) => connection,
            None => self.open().await?,
        };
        let mut progress = Progress { unsent: self.size, unread: self.size };
        poll_fn(|context| progress.poll(&mut connection, context)).await?;
        if self.keep {
            *kept = Some(connection);
        }
        let size = self.size as u64;
        Ok(Done { sent: size, received: size, status: None })
    }
}

/// Sends and reads at the same time: an echo may answer before it has everything, and then waits for
/// its answer to be read.
struct Progress {
    unsent: usize,
    unread: usize,
}

impl Progress {
    fn poll(
        &mut self,
        EchoConnection { stream, request, room }: &mut EchoConnection,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unsent > 0 {
            let piece = &request[..self.unsent.min(request.len())];
            match Pin::new(&mut *stream).poll_write(context, piece)? {
                Poll::Ready(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Poll::Ready(sent) => self.unsent -= sent,
                Poll::Pending => break,
            }
        }
        if self.unsent == 0 {
            // Of TLS; a socket has nothing to flush.
            let _ = Pin::new(&mut *stream).poll_flush(context)?;
        }
        while self.unread > 0 {
            let mut read = ReadBuf::new(room);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
            match read.filled().len() {
                0 => return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                length if length > self.unread => {
                    let what = "received more data than was sent; the peer is not an echo server";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::InvalidData, what)));
                }
                length => self.unread -= length,
            }
        }
        Poll::Ready(Ok(()))
    }
}
