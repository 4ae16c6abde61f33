//! An HTTP application that a test can stop, restart and break.

use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use socket2::{SockRef, Socket};
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::node::world::unique_host;
use crate::proxy::http::read_message;

/// How the application treats a request.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Mode {
    Status(u16),
    /// The request waits until the mode changes.
    Frozen,
    /// The connection is reset, like one in the listen queue of a server that stops.
    Reset,
}

pub(super) const WORKING: Mode = Mode::Status(200);

/// It closes the connection without a response for `/crash`, and returns 500 for `/broken`.
pub(super) struct App {
    pub(super) address: SocketAddr,
    state: Arc<State>,
    server: Option<Server>,
}

struct Server {
    listener: Socket,
    task: JoinHandle<()>,
}

struct State {
    pages: watch::Sender<Mode>,
    checks: watch::Sender<Mode>,
    page_count: AtomicUsize,
}

impl App {
    pub(super) fn stopped() -> App {
        let (pages, checks) = (watch::Sender::new(WORKING), watch::Sender::new(WORKING));
        let state = Arc::new(State { pages, checks, page_count: AtomicUsize::new(0) });
        App { address: (unique_host(), 8081).into(), state, server: None }
    }

    pub(super) async fn running() -> App {
        let mut app = App::stopped();
        app.start().await;
        app
    }

    pub(super) async fn start(&mut self) {
        let (listener, state) =
            (TcpListener::bind(self.address).await.unwrap(), self.state.clone());
        let copy = SockRef::from(&listener).try_clone().unwrap();
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, state.clone()));
            }
        });
        self.server = Some(Server { listener: copy, task });
    }

    pub(super) async fn stop(&mut self) {
        let Server { listener, task } = self.server.take().unwrap();
        task.abort();
        task.await.unwrap_err();
        // Closing is not enough. A child process that another test is starting inherits the
        // socket, which then accepts connections until the child calls `exec`.
        listener.shutdown(Shutdown::Both).unwrap();
    }

    pub(super) fn set_pages(&self, mode: Mode) {
        self.state.pages.send_replace(mode);
    }

    /// Sets the mode of `/healthz`.
    pub(super) fn set_checks(&self, mode: Mode) {
        self.state.checks.send_replace(mode);
    }

    /// The requests that have arrived, apart from health checks.
    pub(super) fn page_count(&self) -> usize {
        self.state.page_count.load(Relaxed)
    }
}

async fn serve(mut stream: TcpStream, state: Arc<State>) {
    let Some(request) = read_message(&mut stream).await else { return };
    let path = request.split(' ').nth(1).unwrap();
    let is_check = path == "/healthz";
    state.page_count.fetch_add(usize::from(!is_check), Relaxed);
    let mut modes = if is_check { state.checks.subscribe() } else { state.pages.subscribe() };
    let mode = *modes.wait_for(|mode| *mode != Mode::Frozen).await.unwrap();
    let status = match (path, mode) {
        ("/crash", _) | (_, Mode::Frozen) => return,
        (_, Mode::Reset) => return stream.set_zero_linger().unwrap(),
        ("/broken", _) => 500,
        (_, Mode::Status(status)) => status,
    };
    let response = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
    let _ = stream.write_all(response.as_bytes()).await;
}

#[tokio::test]
async fn stopped_app_refuses_connections_despite_an_inherited_socket() {
    let mut app = App::running().await;
    let _inherited = app.server.as_ref().unwrap().listener.try_clone().unwrap();
    app.stop().await;
    TcpStream::connect(app.address).await.unwrap_err();
    app.start().await;
    TcpStream::connect(app.address).await.unwrap();
}
