//! The origin server of the cache cases. It generates responses of any size, and counts requests.
//!
//! | Path | Response |
//! | --- | --- |
//! | `/bytes/LENGTH/…` | A cacheable body of `LENGTH` bytes |
//! | `/slow/LENGTH/…` | The same, after [`SLOW_DELAY`] |
//! | `/requests` | The number of requests for the paths above |
//! | Any other path | The small response that shows that a proxy is ready |

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};

use crate::BoxError;
use crate::http1::{SMALL_BODY, fetch};

/// The response time for `/slow/` paths.
const SLOW_DELAY: Duration = Duration::from_millis(300);

/// The headers of a typical static file. Its lifetime exceeds any run.
const CACHEABLE_HEADERS: &str = "Content-Type: application/octet-stream\r\n\
                                 Cache-Control: public, max-age=86400\r\n\
                                 Last-Modified: Mon, 01 Jan 2024 00:00:00 GMT\r\n\
                                 ETag: \"65920080-400\"\r\n";
const UNCACHEABLE_HEADERS: &str = "Cache-Control: no-store\r\n";

/// Starts the server on the first `address_count` addresses of `127.0.0.0/8`. It stops when the
/// runtime is dropped.
pub(crate) fn start(port: u16, address_count: usize) -> Result<Runtime, BoxError> {
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let requests = Arc::new(AtomicU64::new(0));
    for last_octet in 1..=u8::try_from(address_count)? {
        let address = (Ipv4Addr::new(127, 0, 0, last_octet), port);
        let listener = runtime.block_on(TcpListener::bind(address))?;
        let requests = Arc::clone(&requests);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, Arc::clone(&requests)));
            }
        });
    }
    Ok(runtime)
}

/// The number of cacheable responses that the origin behind `proxy` has been asked for.
pub(crate) fn request_count(proxy: SocketAddr) -> Result<u64, BoxError> {
    let response = fetch(proxy, "/requests")?;
    let count = response.split_once("\r\n\r\n").and_then(|(_, body)| body.parse().ok());
    count.ok_or_else(|| format!("the origin did not report its request count: {response}").into())
}

async fn serve(stream: TcpStream, requests: Arc<AtomicU64>) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head).await? == 0 {
                return Ok(());
            }
        }
        let path = head.split(' ').nth(1).unwrap_or_default();
        stream.write_all(&respond(path, &requests).await).await?;
    }
}

async fn respond(path: &str, requests: &AtomicU64) -> Vec<u8> {
    let mut segments = path.split('/').skip(1);
    let (kind, length) = (segments.next(), segments.next().and_then(|text| text.parse().ok()));
    let (headers, body) = match (kind, length) {
        (Some(kind @ ("bytes" | "slow")), Some(length)) => {
            requests.fetch_add(1, Ordering::Relaxed);
            if kind == "slow" {
                tokio::time::sleep(SLOW_DELAY).await;
            }
            (CACHEABLE_HEADERS, vec![b'x'; length])
        }
        (Some("requests"), _) => {
            (UNCACHEABLE_HEADERS, requests.load(Ordering::Relaxed).to_string().into_bytes())
        }
        _ => (UNCACHEABLE_HEADERS, SMALL_BODY.into()),
    };
    let head = format!("HTTP/1.1 200 OK\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    [head.as_bytes(), &body].concat()
}
