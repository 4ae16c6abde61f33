//! The features that `FAULT_ALL_FEATURES=1` adds: upstreams, discovery, zones, HTTP/3, mirroring,
//! tracing and `tail`. The servers and rules here also serve the module `lifecycle`.

pub(super) mod clients;
pub(super) mod record;
mod servers;

use std::process::Command;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use self::record::{Deliveries, Sink};
use super::lifecycle;
use crate::acme::TIMEOUT;
use crate::harness::run;
use crate::harness::server::{Server, temp_dir};

/// The Consul service has one instance, which alternates between these ports.
pub(super) const INSTANCE_PORTS: [u16; 2] = [8083, 8084];
pub(super) const MIRROR_PORT: u16 = 8085;
pub(super) const WEBHOOK_PORT: u16 = 8086;
/// The backends of the `active_standby` rule.
pub(super) const STANDBY_PORTS: [u16; 3] = [8087, 8088, 8089];
pub(super) const COLLECTOR_PORT: u16 = 4318;
pub(super) const CONSUL_PORT: u16 = 8500;
const RULE_PORT: u16 = 8001;

/// The servers that the features need. They stop on drop.
pub(super) struct Features {
    ip: String,
    /// Every probe must reach these sinks.
    sinks: Vec<Sink>,
    deliveries: Arc<Mutex<Deliveries>>,
    instance_port: Mutex<u16>,
    _consul: Server,
    _runtime: Runtime,
}

impl Features {
    /// `ip` is the address at which the `size` nodes reach the calling thread's namespace.
    pub(super) fn start(ip: &str, size: usize) -> Features {
        let mut consul = Command::new("consul");
        consul.args(["agent", "-dev", "-bind", "127.0.0.1", "-client", "0.0.0.0", "-node", "test"]);
        consul.args(["-log-level", "warn", "-hcl", "disable_update_check = true"]);
        let deliveries = Arc::default();
        let features = Features {
            ip: ip.to_owned(),
            sinks: [Sink::Mirror, Sink::Collector]
                .into_iter()
                .chain((0..size).map(Sink::Tail))
                .collect(),
            instance_port: Mutex::default(),
            _consul: Server::launch(consul, ([127, 0, 0, 1], CONSUL_PORT).into(), temp_dir()),
            _runtime: servers::start(&deliveries),
            deliveries,
        };
        features.move_instance();
        features
    }

    /// Registers the service's instance with its other port. The previous port stays open.
    pub(super) fn move_instance(&self) {
        let mut port = self.instance_port.lock();
        *port = INSTANCE_PORTS[usize::from(*port == INSTANCE_PORTS[0])];
        let service =
            json!({ "Name": "app", "Address": self.ip, "Port": *port, "Meta": { "zone": "z0" } });
        let url = format!("http://127.0.0.1:{CONSUL_PORT}/v1/agent/service/register");
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--retry", "5", "-X", "PUT", "--data", &service.to_string(), &url]);
        run(&mut curl, TIMEOUT);
    }

    /// Returns the messages that the webhook has received since the last call, without repetitions.
    pub(super) fn take_messages(&self) -> Vec<Value> {
        std::mem::take(&mut self.deliveries.lock().messages)
    }

    /// Continues a node's configuration, which must end with the `cluster` section.
    pub(super) fn node_settings(&self, node: usize) -> String {
        let (ip, zone) = (&self.ip, node % 2);
        let mut text = format!("  zone: z{zone}\n");
        text += &format!("discovery: {{ consul: {{ address: 'http://{ip}:{CONSUL_PORT}' }} }}\n");
        text += &format!("tracing: {{ endpoint: 'http://{ip}:{COLLECTOR_PORT}', sample: 100% }}\n");
        text
    }

    /// Continues the list of shared rules.
    pub(super) fn rules(&self, version: u32) -> String {
        let (ip, lifecycle) = (&self.ip, lifecycle::rules(&self.ip, version));
        format!(
            "  - name: features
    listen: 0.0.0.0:{RULE_PORT}
    protocol: http
    upstream: discovered
    mirror: {{ upstream: shadow, timeout: 2s }}
{lifecycle}notify: [{{ url: 'http://{ip}:{WEBHOOK_PORT}/', after: 3s }}]
upstreams:
  - name: discovered
    backends: [{{ consul: app }}]
    prefer_zone: true
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
  - name: shadow
    backends: ['{ip}:{MIRROR_PORT}']
    health_check: {{ interval: 1s, fall: 2, rise: 1 }}
"
        )
    }
}
