//! Opening a connection to a backend's Unix socket.

use std::io;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::TcpStream;

use crate::descriptor_budget::record_opened;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(1);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Connects to the stream socket at `path`. The caller must apply a timeout.
///
/// The result has the type `TcpStream`, which the relay and the released interfaces use. Reading,
/// writing, `shutdown` and `splice` work alike for both socket families. TCP options, `TCP_INFO`
/// and the address methods fail, so callers must treat them as optional.
///
/// # Errors
/// The file is missing or not accessible, no process listens on it, or no file descriptor is
/// available.
pub async fn connect(path: &str) -> io::Result<TcpStream> {
    let address = SockAddr::unix(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None)?;
    record_opened(&socket);
    let mut delay = FIRST_RETRY_DELAY;
    // With a full accept queue, TCP retransmits its SYN, but a Unix socket fails with EAGAIN and
    // cannot be polled for room. Retry, so that a burst of clients does not get errors.
    while let Err(error) = socket.connect(&address) {
        if error.kind() != io::ErrorKind::WouldBlock {
            return Err(error);
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(MAX_RETRY_DELAY);
    }
    TcpStream::from_std(socket.into())
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;
    use tokio::io::AsyncWriteExt as _;

    use super::*;
    use crate::tcp_info::unacknowledged_bytes;

    /// A listener whose accept queue holds one connection.
    fn listen(dir: &tempfile::TempDir) -> (Socket, String) {
        let path = dir.path().join("app.sock").to_str().unwrap().to_owned();
        let listener = Socket::new(Domain::UNIX, Type::STREAM, None).unwrap();
        listener.bind(&SockAddr::unix(&path).unwrap()).unwrap();
        listener.listen(0).unwrap();
        (listener, path)
    }

    #[tokio::test]
    async fn waits_for_room_in_the_accept_queue() {
        let dir = tempfile::tempdir().unwrap();
        let (listener, path) = listen(&dir);
        let _queued = connect(&path).await.unwrap();
        let mut waiting = pin!(connect(&path));
        assert!(waiting.as_mut().now_or_never().is_none());
        let _accepted = listener.accept().unwrap();
        waiting.await.unwrap();
    }

    /// Otherwise a request that the backend has begun to process could be sent again.
    #[tokio::test]
    async fn written_data_counts_as_received() {
        let dir = tempfile::tempdir().unwrap();
        let (_listener, path) = listen(&dir);
        let mut stream = connect(&path).await.unwrap();
        stream.write_all(b"POST").await.unwrap();
        assert_eq!(unacknowledged_bytes(&stream).unwrap(), 0);
    }
}
