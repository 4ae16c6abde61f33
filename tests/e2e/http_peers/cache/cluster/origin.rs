//! An origin that counts its requests and can hold back its responses.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::harness::server::free_loopback_addr;

/// Responds to every path with [`body`], and with the last path segment as the `Cache-Tag`.
pub(super) struct Origin {
    pub(super) address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    released: Condvar,
}

#[derive(Default)]
struct State {
    requests: HashMap<String, usize>,
    version: u32,
    is_holding: bool,
    is_stopped: bool,
}

/// The body for `path` at a version of the origin's content.
pub(super) fn body(path: &str, version: u32) -> Vec<u8> {
    format!("version {version} of {path}").into_bytes()
}

impl Origin {
    /// Starts the origin with version 0 of its content.
    pub(super) fn start() -> Origin {
        let origin = Origin { address: free_loopback_addr(), shared: Arc::default() };
        let listener = TcpListener::bind(origin.address).unwrap();
        let shared = Arc::clone(&origin.shared);
        thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !shared.lock().is_stopped) {
                let shared = Arc::clone(&shared);
                thread::spawn(move || shared.serve(&stream));
            }
        });
        origin
    }

    /// The number of requests that have arrived for `path`.
    pub(super) fn request_count(&self, path: &str) -> usize {
        self.shared.lock().requests.get(path).copied().unwrap_or(0)
    }

    /// Changes the content for the requests that arrive from now on.
    pub(super) fn set_version(&self, version: u32) {
        self.shared.lock().version = version;
    }

    /// Holds back all responses until [`Origin::release`].
    pub(super) fn hold(&self) {
        self.shared.lock().is_holding = true;
    }

    pub(super) fn release(&self) {
        self.shared.lock().is_holding = false;
        self.shared.released.notify_all();
    }
}

impl Drop for Origin {
    fn drop(&mut self) {
        self.release();
        self.shared.lock().is_stopped = true;
        // Wake the thread that accepts connections.
        let _ = TcpStream::connect(self.address);
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn serve(&self, mut stream: &TcpStream) -> io::Result<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if reader.read_line(&mut head)? == 0 {
                    return Ok(());
                }
            }
            let path = head.split(' ').nth(1).unwrap_or_default();
            let mut state = self.lock();
            *state.requests.entry(path.to_owned()).or_default() += 1;
            let body = body(path, state.version);
            drop(self.released.wait_while(state, |state| state.is_holding));
            let head = format!(
                "HTTP/1.1 200 OK\r\nCache-Control: max-age=3600\r\nCache-Tag: {}\r\n\
                 Content-Length: {}\r\n\r\n",
                path.rsplit('/').next().unwrap_or_default(),
                body.len()
            );
            stream.write_all(&[head.as_bytes(), &body].concat())?;
        }
    }
}
