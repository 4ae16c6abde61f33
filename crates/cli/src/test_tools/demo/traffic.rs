//! Sample traffic, so that the demo's dashboard is not empty when it opens.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::sleep;

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: demo.test\r\nConnection: close\r\n\r\n";

/// Sends about ten requests per second to `address`, until the task is aborted.
pub(super) async fn send_requests(address: SocketAddr) {
    loop {
        // Requests fail after `tidegate leave` has stopped the node.
        let _ = send_request(address).await;
        sleep(Duration::from_millis(rand::random_range(20..180))).await;
    }
}

async fn send_request(address: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(REQUEST).await?;
    stream.read_to_end(&mut Vec::new()).await?;
    Ok(())
}
