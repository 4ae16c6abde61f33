//! A cluster with `on_demand`, and its `ask` endpoint.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Runtime;

use crate::acme::ca::{Ca, CaOptions};
use crate::acme::front::NEW_ORDER;
use crate::acme::site::{GATEWAY, REDIRECT, Site, rules};

/// Makes the endpoint keep a request open without a response.
pub(super) const HANG: u16 = 0;

/// An `ask` endpoint that by default approves only the names under `shop.test`.
pub(super) struct Ask {
    address: SocketAddr,
    state: Arc<Mutex<AskState>>,
    _runtime: Runtime,
}

#[derive(Default)]
struct AskState {
    statuses: HashMap<String, u16>,
    names: Vec<String>,
}

impl Ask {
    pub(super) fn start() -> Ask {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let listener = runtime.block_on(TcpListener::bind((GATEWAY, 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(Mutex::new(AskState::default()));
        let shared = Arc::clone(&state);
        runtime.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(respond(stream, Arc::clone(&shared)));
            }
        });
        Ask { address, state, _runtime: runtime }
    }

    pub(super) fn set_status(&self, name: &str, status: u16) {
        self.state.lock().statuses.insert(name.to_owned(), status);
    }

    /// The number of requests for names that end with `suffix`.
    pub(super) fn requests(&self, suffix: &str) -> usize {
        self.state.lock().names.iter().filter(|name| name.ends_with(suffix)).count()
    }

    /// The rules, with further `on_demand` entries in `extra`. Handshake slots are scarce, so the
    /// tests fail if waiting handshakes keep theirs.
    pub(super) fn rules(&self, ca: &Ca, extra: &str) -> String {
        let section =
            format!(", on_demand: {{ ask: \"http://{}/ok?key=1\"{extra} }}", self.address);
        let tls = format!("strict_sni: true, {}", ca.section(&["app.test"], &section));
        let rules = rules(&tls, REDIRECT).replace("name: site,", "name: site, http3: true,");
        format!("tcp: {{ max_handshakes: 3 }}\n{rules}")
    }
}

async fn respond(mut stream: TcpStream, state: Arc<Mutex<AskState>>) -> Option<()> {
    let mut line = String::new();
    BufReader::new(&mut stream).read_line(&mut line).await.ok()?;
    let name = line.strip_prefix("GET /ok?key=1&domain=")?.strip_suffix(" HTTP/1.1\r\n")?;
    state.lock().names.push(name.to_owned());
    let default = if name.ends_with(".shop.test") { 204 } else { 404 };
    let status = state.lock().statuses.get(name).copied().unwrap_or(default);
    if status == HANG {
        std::future::pending::<()>().await;
    }
    let response = format!("HTTP/1.1 {status} Status\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(response.as_bytes()).await.ok()
}

/// Starts three nodes, and waits until they serve the configured name.
pub(super) fn start(options: &CaOptions, extra: &str) -> (Site, Ca, Ask) {
    let (mut site, ca, ask) = (Site::new(3), Ca::start(options), Ask::start());
    site.start(&ask.rules(&ca, extra));
    site.wait_for_certificate(&ca, "app.test");
    (site, ca, ask)
}

/// The number of orders for names that end with `suffix`.
pub(super) fn orders(ca: &Ca, suffix: &str) -> usize {
    ca.front().calls(NEW_ORDER).iter().filter(|call| call.name().ends_with(suffix)).count()
}

/// The number of a node's handshakes whose request for a certificate had `result`.
pub(super) fn handshakes(site: &Site, index: usize, result: &str) -> usize {
    site.nodes[index].metric("tidegate_acme_on_demand_handshakes_total", &[result]).unwrap()
        as usize
}

/// Whether a node's disk has a certificate for `name`.
pub(super) fn is_stored(site: &Site, index: usize, name: &str) -> bool {
    let dir = site.nodes[index].config_path().with_file_name("state").join("acme");
    std::fs::read_dir(dir).into_iter().flatten().flatten().any(|ca| {
        let text = std::fs::read_to_string(ca.path().join(format!("certificates/{name}.json")));
        text.is_ok_and(|text| text.contains("BEGIN CERTIFICATE"))
    })
}

/// A node's result of `tidegate certificates show`.
pub(super) fn show(site: &Site, index: usize, name: &str) -> Value {
    serde_json::from_str(&site.run(index, &format!("certificates show {name} --json"))).unwrap()
}
