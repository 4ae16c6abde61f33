//! Scripted backends: a closure handles each connection.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use tidegate_test_support::ports::free_port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

/// A backend that lives as long as this value.
pub(crate) struct Backend {
    pub(crate) address: SocketAddr,
    connections: Arc<AtomicUsize>,
    task: JoinHandle<()>,
}

impl Backend {
    /// Runs `script` on each connection.
    pub(crate) async fn start<F>(script: impl Fn(TcpStream) -> F + Send + 'static) -> Backend
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(AtomicUsize::new(0));
        let task = tokio::spawn({
            let connections = Arc::clone(&connections);
            async move {
                loop {
                    // Keep accepting if a test has exhausted the file descriptors.
                    let Ok((stream, _)) = listener.accept().await else {
                        tokio::time::sleep(Duration::from_millis(10)).await;
                        continue;
                    };
                    connections.fetch_add(1, Relaxed);
                    tokio::spawn(script(stream));
                }
            }
        });
        Backend { address, connections, task }
    }

    /// Echoes all data until EOF.
    pub(crate) async fn echo() -> Backend {
        Backend::start(|mut stream| async move {
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
            let _ = write.shutdown().await;
        })
        .await
    }

    /// Reads until EOF, and then sends everything back.
    pub(crate) async fn echo_after_eof() -> Backend {
        Backend::start(|mut stream| async move {
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.unwrap();
            stream.write_all(&received).await.unwrap();
        })
        .await
    }

    /// Sends `greeting` and then echoes.
    pub(crate) async fn greeting(greeting: &'static str) -> Backend {
        Backend::start(move |mut stream| async move {
            let _ = stream.write_all(greeting.as_bytes()).await;
            let (mut read, mut write) = stream.split();
            let _ = tokio::io::copy(&mut read, &mut write).await;
        })
        .await
    }

    /// Reads everything and sends nothing.
    pub(crate) async fn sink() -> Backend {
        Backend::start(|mut stream| async move {
            let mut buf = vec![0; 256 * 1024];
            while let Ok(1..) = stream.read(&mut buf).await {}
        })
        .await
    }

    /// Number of connections accepted so far.
    pub(crate) fn connections(&self) -> usize {
        self.connections.load(Relaxed)
    }
}

impl Drop for Backend {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Returns an address without a listener, so that connections to it are refused. The port is not
/// ephemeral, so a test that binds to port 0 cannot take it.
pub(crate) fn closed_address() -> SocketAddr {
    let ip = Ipv4Addr::LOCALHOST.into();
    SocketAddr::new(ip, free_port(ip))
}
