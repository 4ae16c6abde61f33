//! Configures and starts the proxies under comparison. Each has one worker unless noted.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::Fault;
use crate::args::Args;
use crate::machine;
use crate::process::{Cpus, Running};
use crate::servers::{
    Folder, Kind, free_address, until_answered, until_listening, until_sealed_pong,
};
use crate::tls::Certificates;

mod web;

/// A proxy that is measured.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Peer {
    /// No proxy: the maximum that the client and server reach on their shared CPU.
    Nobody,
    /// tidegate with one worker and a plain rule. Metrics are always enabled.
    Tidegate,
    /// The same configuration with the `--before` binary.
    TidegateBefore,
    /// tidegate with rate and connection limits that are never reached, health checks, gossip with
    /// a second node, and a `/metrics` scrape every second.
    TidegateFull,
    /// tidegate with a bandwidth limit that is never reached. Pacing disables splicing.
    TidegatePaced,
    /// tidegate with TLS passthrough, which parses the ClientHello.
    TidegatePassthrough,
    /// tidegate with two workers.
    TidegateTwo,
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
    NginxBare,
}

impl Peer {
    /// The column name in the report.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Peer::Nobody => "none",
            Peer::Tidegate => "tidegate",
            Peer::TidegateBefore => "before",
            Peer::TidegateFull => "tidegate-full",
            Peer::TidegatePaced => "tidegate-paced",
            Peer::TidegatePassthrough => "tidegate-passthrough",
            Peer::TidegateTwo => "tidegate-2",
            Peer::TidegateRoutes => "tidegate-20-routes",
            Peer::TidegateManyRoutes => "tidegate-2000-routes",
            Peer::Haproxy => "haproxy",
            Peer::HaproxySplice => "haproxy-splice",
            Peer::HaproxyPlain => "haproxy-plain",
            Peer::Nginx => "nginx",
            Peer::NginxBare => "nginx-bare",
        }
    }

    /// The required program and its package. cargo builds tidegate.
    pub(crate) fn needs(self) -> Option<(&'static str, &'static str)> {
        match self {
            Peer::Haproxy | Peer::HaproxySplice | Peer::HaproxyPlain => {
                Some(("haproxy", "haproxy"))
            }
            Peer::Nginx | Peer::NginxBare => Some(("nginx", "nginx-light libnginx-mod-stream")),
            _ => None,
        }
    }
}

/// A running proxy, or a direct connection to the server.
pub(crate) struct Proxy {
    /// Where the client connects.
    pub address: SocketAddr,
    /// The proxy's processes, or `None` without a proxy.
    pub running: Option<Running>,
    _company: Option<Company>,
}

impl Proxy {
    /// Starts `peer` in front of `server` on `cpus`, and waits until it is ready.
    pub(crate) fn start(
        peer: Peer,
        server: SocketAddr,
        kind: Kind,
        cpus: Cpus,
        folder: &Folder,
        args: &Args,
    ) -> Result<Proxy, Fault> {
        if peer == Peer::Nobody {
            return Ok(Proxy { address: server, running: None, _company: None });
        }
        let listen = free_address()?;
        let mut company = None;
        let ends = kind.ends_tls().then(|| Certificates::of(folder));
        let ends = ends.as_ref();
        let (program, arguments, config): (PathBuf, Vec<&str>, String) = match peer {
            Peer::Haproxy | Peer::HaproxySplice | Peer::HaproxyPlain => {
                let config = match kind.is_web() {
                    true => web::haproxy(kind, listen, server, ends),
                    false => haproxy(peer, listen, server, ends),
                };
                (args.haproxy.clone(), vec!["-db", "-f"], config)
            }
            Peer::Nginx | Peer::NginxBare => {
                let config = match kind.is_web() {
                    true => web::nginx(peer, kind, listen, server, folder, ends),
                    false => nginx(listen, server, folder, ends),
                };
                ("nginx".into(), vec!["-e", "stderr", "-c"], config)
            }
            _ => {
                let admin = free_address()?;
                let more = [
                    ends.map(tidegate_ends).unwrap_or_default(),
                    if kind.is_web() {
                        web::tidegate_rule(peer, kind, server)
                    } else {
                        String::new()
                    },
                ]
                .concat();
                let config = match peer {
                    Peer::TidegateFull => {
                        let own = free_address()?;
                        let other = Company::start(own, admin, server, folder, args)?;
                        let config = tidegate_full(listen, server, admin, own, other.gossip);
                        company = Some(other);
                        config
                    }
                    Peer::TidegatePaced => tidegate(1, listen, server, admin, PACED),
                    Peer::TidegateTwo => tidegate(2, listen, server, admin, &more),
                    Peer::TidegatePassthrough => tidegate(1, listen, server, admin, PASSED),
                    _ => tidegate(1, listen, server, admin, &more),
                };
                let before = args.before.as_ref().filter(|_| peer == Peer::TidegateBefore);
                (before.unwrap_or(&args.tidegate).clone(), vec!["run", "--config"], config)
            }
        };
        let name = format!("{}-{}", peer.name(), listen.port());
        let config = folder.write(&format!("{name}.conf"), &config)?;
        let mut arguments = arguments;
        arguments.push(config.to_str().ok_or("a path that is not text")?);
        let log = folder.path(&format!("{name}.log"));
        let mut running = Running::start(&program, &arguments, cpus, true, &log)?;
        match kind {
            Kind::Redis | Kind::Web | Kind::WebCoded => {
                until_answered(listen, kind, &mut running, &log)
            }
            Kind::Iperf | Kind::WebEnded | Kind::Http2 | Kind::Grpc => {
                until_listening(listen, &mut running, &log)
            }
            Kind::Ended | Kind::Passed => until_sealed_pong(listen, folder, &mut running, &log),
        }
        .map_err(|error| format!("{}: {error}", peer.name()))?;
        Ok(Proxy { address: listen, running: Some(running), _company: company })
    }
}

fn haproxy(
    peer: Peer,
    listen: SocketAddr,
    server: SocketAddr,
    ends: Option<&Certificates>,
) -> String {
    let tls = ends.map(|ends| format!(" ssl crt {}", ends.both())).unwrap_or_default();
    // Two descriptors per connection must fit under the limit, or HAProxy does not start.
    let maxconn = machine::descriptors().saturating_sub(300).clamp(1000, 20_000) / 2;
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

fn nginx(
    listen: SocketAddr,
    server: SocketAddr,
    folder: &Folder,
    ends: Option<&Certificates>,
) -> String {
    let (ssl, files) = match ends {
        None => ("", String::new()),
        Some(ends) => (" ssl", nginx_ends(ends)),
    };
    let connections = machine::descriptors().saturating_sub(50);
    let pid = folder.path(&format!("nginx-{}.pid", listen.port()));
    format!(
        "load_module modules/ngx_stream_module.so;\ndaemon off;\nworker_processes 1;\npid {};\nerror_log stderr error;\n\
         events {{ worker_connections {connections}; }}\n\
         stream {{ server {{ listen {listen} backlog=4096{ssl}; {files}proxy_pass {server}; proxy_timeout 10m; }} }}\n",
        pid.display()
    )
}

/// TLS termination settings for nginx, whose defaults do not enable TLS 1.3.
fn nginx_ends(ends: &Certificates) -> String {
    format!(
        "ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate {}; ssl_certificate_key {}; ",
        ends.certificate(),
        ends.key()
    )
}

fn tidegate_ends(ends: &Certificates) -> String {
    format!("\n    tls: {{ cert: \"{}\", key: \"{}\" }}", ends.certificate(), ends.key())
}

/// TLS passthrough, where only the ClientHello is parsed.
const PASSED: &str = "\n    tls: { mode: passthrough }";

/// Far above this host's throughput, so that only the limiter's overhead is measured.
const PACED: &str = "
    bandwidth_limit:
      enabled: true
      client: { upload_per_sec: 100000000000, download_per_sec: 100000000000 }
";

fn tidegate(
    workers: usize,
    listen: SocketAddr,
    server: SocketAddr,
    admin: SocketAddr,
    more: &str,
) -> String {
    format!(
        "workers: {workers}\nshutdown_timeout: 1s\nlog: {{ level: warn }}\nadmin: {{ listen: \"{admin}\" }}\nrules:\n  - name: bench\n    \
         listen: \"{listen}\"\n    backends: [\"{server}\"]\n    health_check: {{ type: none }}{more}\n"
    )
}

fn tidegate_full(
    listen: SocketAddr,
    server: SocketAddr,
    admin: SocketAddr,
    gossip: SocketAddr,
    other: SocketAddr,
) -> String {
    format!(
        "workers: 1\nshutdown_timeout: 1s\nlog: {{ level: warn }}\nadmin: {{ listen: \"{admin}\" }}\nrules:\n  - name: bench\n    \
         listen: \"{listen}\"\n    backends: [\"{server}\"]\n    \
         rate_limit: {{ enabled: true, requests_per_second: 1000000, burst: 2000000 }}\n    \
         connection_limit: {{ per_client: 15000, total: 15000 }}\n\
         cluster:\n  enabled: true\n  bind_addr: \"{gossip}\"\n  peers: [\"{other}\"]\n  node_name: measured\n"
    )
}

/// Background activity for a node: a gossip peer, and a metrics scrape every second.
struct Company {
    gossip: SocketAddr,
    stop: Arc<AtomicBool>,
    reader: Option<JoinHandle<()>>,
    _node: Running,
}

impl Company {
    fn start(
        measured: SocketAddr,
        metrics: SocketAddr,
        server: SocketAddr,
        folder: &Folder,
        args: &Args,
    ) -> Result<Company, Fault> {
        let (listen, admin, gossip) = (free_address()?, free_address()?, free_address()?);
        let config =
            tidegate_full(listen, server, admin, gossip, measured).replace("measured", "company");
        let config = folder.write(&format!("company-{}.conf", listen.port()), &config)?;
        let log = folder.path(&format!("company-{}.log", listen.port()));
        let arguments = ["run", "--config", config.to_str().ok_or("a path that is not text")?];
        let mut node =
            Running::start(Path::new(&args.tidegate), &arguments, Cpus::Others, true, &log)?;
        until_listening(listen, &mut node, &log)?;
        let stop = Arc::new(AtomicBool::new(false));
        let reader = std::thread::spawn({
            let stop = Arc::clone(&stop);
            move || {
                while !stop.load(Ordering::Relaxed) {
                    let _ = read_metrics(metrics);
                    std::thread::sleep(Duration::from_secs(1));
                }
            }
        });
        Ok(Company { gossip, stop, reader: Some(reader), _node: node })
    }
}

impl Drop for Company {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(reader) = self.reader.take() {
            let _ = reader.join();
        }
    }
}

fn read_metrics(at: SocketAddr) -> std::io::Result<usize> {
    let mut stream = TcpStream::connect(at)?;
    stream.set_read_timeout(Some(Duration::from_secs(1)))?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: bench\r\nconnection: close\r\n\r\n")?;
    stream.read_to_end(&mut Vec::new())
}
