//! Configures and starts the proxies under comparison. Each has one worker unless noted.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::BoxError;
use crate::args::Args;
use crate::host;
use crate::process::{ChildProcess, CpuSet};
use crate::servers::{
    ServerKind, WorkDir, free_address, wait_for_listener, wait_for_response, wait_for_tls_response,
};
use crate::tls::Certificates;

mod http_config;

/// A proxy that is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Peer {
    /// No proxy: the maximum that the client and server reach on their shared CPU.
    Direct,
    /// tidegate with one worker and a plain rule. Metrics are always enabled.
    Tidegate,
    /// The same configuration with the `--before` binary.
    TidegateBaseline,
    /// tidegate with rate and connection limits that are never reached, health checks, gossip with
    /// a second node, and a `/metrics` scrape every second.
    TidegateFull,
    /// tidegate with a bandwidth limit that is never reached. Pacing disables splicing.
    TidegatePaced,
    /// tidegate with TLS passthrough, which parses the ClientHello.
    TidegatePassthrough,
    /// tidegate with two workers.
    TidegateTwoWorkers,
    /// tidegate with 20 HTTP routes.
    TidegateRoutes,
    /// tidegate with 2000 HTTP routes.
    TidegateManyRoutes,
    /// HAProxy with `option splice-auto`. Its heuristic never splices for a fast client.
    Haproxy,
    /// HAProxy with `option splice-request` and `splice-response`: it splices always.
    HaproxySplice,
    /// HAProxy without splicing.
    HaproxyPlain,
    /// nginx, with the stream module for TCP. For HTTP it sends the same forwarding headers as
    /// tidegate.
    Nginx,
    /// nginx for HTTP, without forwarding headers.
    NginxNoForwardingHeaders,
}

impl Peer {
    /// The column name in the report.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Peer::Direct => "none",
            Peer::Tidegate => "tidegate",
            Peer::TidegateBaseline => "before",
            Peer::TidegateFull => "tidegate-full",
            Peer::TidegatePaced => "tidegate-paced",
            Peer::TidegatePassthrough => "tidegate-passthrough",
            Peer::TidegateTwoWorkers => "tidegate-2",
            Peer::TidegateRoutes => "tidegate-20-routes",
            Peer::TidegateManyRoutes => "tidegate-2000-routes",
            Peer::Haproxy => "haproxy",
            Peer::HaproxySplice => "haproxy-splice",
            Peer::HaproxyPlain => "haproxy-plain",
            Peer::Nginx => "nginx",
            Peer::NginxNoForwardingHeaders => "nginx-bare",
        }
    }

    /// The number of HTTP routes in the peer's configuration, if it has any.
    pub(crate) fn route_count(self) -> Option<usize> {
        match self {
            Peer::TidegateRoutes => Some(20),
            Peer::TidegateManyRoutes => Some(2000),
            _ => None,
        }
    }

    /// The required program and its package. cargo builds tidegate.
    pub(crate) fn required_program(self) -> Option<(&'static str, &'static str)> {
        match self {
            Peer::Haproxy | Peer::HaproxySplice | Peer::HaproxyPlain => {
                Some(("haproxy", "haproxy"))
            }
            Peer::Nginx | Peer::NginxNoForwardingHeaders => {
                Some(("nginx", "nginx-light libnginx-mod-stream"))
            }
            _ => None,
        }
    }
}

/// A running proxy, or a direct connection to the server.
pub(crate) struct Proxy {
    /// Where the client connects.
    pub address: SocketAddr,
    /// The proxy's processes, or `None` without a proxy.
    pub process: Option<ChildProcess>,
    _background: Option<BackgroundLoad>,
}

impl Proxy {
    /// Starts `peer` in front of `server` on `cpus`, and waits until it is ready.
    pub(crate) fn start(
        peer: Peer,
        server: SocketAddr,
        kind: ServerKind,
        cpus: CpuSet,
        dir: &WorkDir,
        args: &Args,
    ) -> Result<Proxy, BoxError> {
        if peer == Peer::Direct {
            return Ok(Proxy { address: server, process: None, _background: None });
        }
        let listen = free_address()?;
        let mut background = None;
        let certificates = kind.terminates_tls().then(|| Certificates::in_dir(dir));
        let certificates = certificates.as_ref();
        let (program, arguments, config): (PathBuf, Vec<&str>, String) = match peer {
            Peer::Haproxy | Peer::HaproxySplice | Peer::HaproxyPlain => {
                let config = match kind.is_http() {
                    true => http_config::haproxy(kind, listen, server, certificates),
                    false => haproxy_config(peer, listen, server, certificates),
                };
                (args.haproxy.clone(), vec!["-db", "-f"], config)
            }
            Peer::Nginx | Peer::NginxNoForwardingHeaders => {
                let config = match kind.is_http() {
                    true => http_config::nginx(peer, kind, listen, server, dir, certificates),
                    false => nginx_config(listen, server, dir, certificates),
                };
                ("nginx".into(), vec!["-e", "stderr", "-c"], config)
            }
            _ => {
                let admin = free_address()?;
                let extra_config = [
                    certificates.map(tidegate_tls_config).unwrap_or_default(),
                    if kind.is_http() {
                        http_config::tidegate_rule(peer, kind, server)
                    } else {
                        String::new()
                    },
                ]
                .concat();
                let config = match peer {
                    Peer::TidegateFull => {
                        let gossip = free_address()?;
                        let peer_node = BackgroundLoad::start(gossip, admin, server, dir, args)?;
                        let config =
                            tidegate_full_config(listen, server, admin, gossip, peer_node.gossip);
                        background = Some(peer_node);
                        config
                    }
                    Peer::TidegatePaced => {
                        tidegate_config(1, listen, server, admin, BANDWIDTH_LIMIT_CONFIG)
                    }
                    Peer::TidegateTwoWorkers => {
                        tidegate_config(2, listen, server, admin, &extra_config)
                    }
                    Peer::TidegatePassthrough => {
                        tidegate_config(1, listen, server, admin, PASSTHROUGH_CONFIG)
                    }
                    _ => tidegate_config(1, listen, server, admin, &extra_config),
                };
                let baseline = args.before.as_ref().filter(|_| peer == Peer::TidegateBaseline);
                (baseline.unwrap_or(&args.tidegate).clone(), vec!["run", "--config"], config)
            }
        };
        let name = format!("{}-{}", peer.name(), listen.port());
        let config = dir.write(&format!("{name}.conf"), &config)?;
        let mut arguments = arguments;
        arguments.push(config.to_str().ok_or("the path is not valid UTF-8")?);
        let log = dir.path(&format!("{name}.log"));
        let mut process = ChildProcess::start(&program, &arguments, cpus, true, &log)?;
        match kind {
            ServerKind::Redis | ServerKind::Http | ServerKind::HttpGzip => {
                wait_for_response(listen, kind, &mut process, &log)
            }
            ServerKind::Iperf | ServerKind::Https | ServerKind::Http2 | ServerKind::Grpc => {
                wait_for_listener(listen, &mut process, &log)
            }
            ServerKind::RedisTlsTermination | ServerKind::RedisTlsPassthrough => {
                wait_for_tls_response(listen, dir, &mut process, &log)
            }
        }
        .map_err(|error| format!("{}: {error}", peer.name()))?;
        Ok(Proxy { address: listen, process: Some(process), _background: background })
    }
}

fn haproxy_config(
    peer: Peer,
    listen: SocketAddr,
    server: SocketAddr,
    certificates: Option<&Certificates>,
) -> String {
    let tls = certificates
        .map(|certificates| format!(" ssl crt {}", certificates.combined_pem()))
        .unwrap_or_default();
    // Two descriptors per connection must fit under the limit, or HAProxy does not start.
    let maxconn = host::soft_descriptor_limit().saturating_sub(300).clamp(1000, 20_000) / 2;
    let splice = match peer {
        Peer::Haproxy => "option splice-auto",
        Peer::HaproxySplice => "option splice-request\n  option splice-response",
        _ => "",
    };
    format!(
        "global\n  nbthread 1\n  maxconn {maxconn}\n  maxpipes 64\n\
         defaults\n  mode tcp\n  timeout connect 2s\n  timeout client 10m\n  timeout server 10m\n  {splice}\n\
         listen bench\n  bind {listen} backlog 4096{tls}\n  server backend {server}\n"
    )
}

fn nginx_config(
    listen: SocketAddr,
    server: SocketAddr,
    dir: &WorkDir,
    certificates: Option<&Certificates>,
) -> String {
    let (ssl, files) = match certificates {
        None => ("", String::new()),
        Some(certificates) => (" ssl", nginx_tls_config(certificates)),
    };
    let connections = host::soft_descriptor_limit().saturating_sub(50);
    let pid = dir.path(&format!("nginx-{}.pid", listen.port()));
    format!(
        "load_module modules/ngx_stream_module.so;\ndaemon off;\nworker_processes 1;\npid {};\nerror_log stderr error;\n\
         events {{ worker_connections {connections}; }}\n\
         stream {{ server {{ listen {listen} backlog=4096{ssl}; {files}proxy_pass {server}; proxy_timeout 10m; }} }}\n",
        pid.display()
    )
}

/// TLS termination settings for nginx, whose defaults do not enable TLS 1.3.
fn nginx_tls_config(certificates: &Certificates) -> String {
    format!(
        "ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate {}; ssl_certificate_key {}; ",
        certificates.certificate(),
        certificates.key()
    )
}

fn tidegate_tls_config(certificates: &Certificates) -> String {
    format!(
        "\n    tls: {{ cert: \"{}\", key: \"{}\" }}",
        certificates.certificate(),
        certificates.key()
    )
}

/// TLS passthrough, where only the ClientHello is parsed.
const PASSTHROUGH_CONFIG: &str = "\n    tls: { mode: passthrough }";

/// Far above this host's throughput, so that only the limiter's overhead is measured.
const BANDWIDTH_LIMIT_CONFIG: &str = "
    bandwidth_limit:
      enabled: true
      client: { upload_per_sec: 100000000000, download_per_sec: 100000000000 }
";

fn tidegate_config(
    workers: usize,
    listen: SocketAddr,
    server: SocketAddr,
    admin: SocketAddr,
    extra_config: &str,
) -> String {
    format!(
        "workers: {workers}\nshutdown_timeout: 1s\nlog: {{ level: warn }}\nadmin: {{ listen: \"{admin}\" }}\nrules:\n  - name: bench\n    \
         listen: \"{listen}\"\n    backends: [\"{server}\"]\n    health_check: {{ type: none }}{extra_config}\n"
    )
}

/// The configuration for `Peer::TidegateFull`: limits that are never reached, and a gossip peer.
fn tidegate_full_config(
    listen: SocketAddr,
    server: SocketAddr,
    admin: SocketAddr,
    gossip: SocketAddr,
    peer_gossip: SocketAddr,
) -> String {
    format!(
        "workers: 1\nshutdown_timeout: 1s\nlog: {{ level: warn }}\nadmin: {{ listen: \"{admin}\" }}\nrules:\n  - name: bench\n    \
         listen: \"{listen}\"\n    backends: [\"{server}\"]\n    \
         rate_limit: {{ enabled: true, requests_per_second: 1000000, burst: 2000000 }}\n    \
         connection_limit: {{ per_client: 15000, total: 15000 }}\n\
         cluster:\n  enabled: true\n  bind_addr: \"{gossip}\"\n  peers: [\"{peer_gossip}\"]\n  node_name: measured\n"
    )
}

/// Background activity for a node: a gossip peer, and a metrics scrape every second.
struct BackgroundLoad {
    gossip: SocketAddr,
    stop: Arc<AtomicBool>,
    scraper: Option<JoinHandle<()>>,
    _node: ChildProcess,
}

impl BackgroundLoad {
    /// Starts a second node that gossips with the measured node, and a thread that scrapes metrics.
    fn start(
        measured_gossip: SocketAddr,
        metrics_address: SocketAddr,
        server: SocketAddr,
        dir: &WorkDir,
        args: &Args,
    ) -> Result<BackgroundLoad, BoxError> {
        let (listen, admin, gossip) = (free_address()?, free_address()?, free_address()?);
        let config = tidegate_full_config(listen, server, admin, gossip, measured_gossip)
            .replace("measured", "company");
        let config = dir.write(&format!("company-{}.conf", listen.port()), &config)?;
        let log = dir.path(&format!("company-{}.log", listen.port()));
        let arguments = ["run", "--config", config.to_str().ok_or("the path is not valid UTF-8")?];
        let mut node =
            ChildProcess::start(Path::new(&args.tidegate), &arguments, CpuSet::Others, true, &log)?;
        wait_for_listener(listen, &mut node, &log)?;
        let stop = Arc::new(AtomicBool::new(false));
        let scraper = std::thread::spawn({
            let stop = Arc::clone(&stop);
            move || {
                while !stop.load(Ordering::Relaxed) {
                    let _ = scrape_metrics(metrics_address);
                    std::thread::sleep(Duration::from_secs(1));
                }
            }
        });
        Ok(BackgroundLoad { gossip, stop, scraper: Some(scraper), _node: node })
    }
}

impl Drop for BackgroundLoad {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(scraper) = self.scraper.take() {
            let _ = scraper.join();
        }
    }
}

fn scrape_metrics(address: SocketAddr) -> std::io::Result<usize> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: bench\r\nconnection: close\r\n\r\n")?;
    stream.read_to_end(&mut Vec::new())
}
