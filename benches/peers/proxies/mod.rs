//! Configures and starts the proxies under comparison. Each has one worker unless noted.

use std::net::SocketAddr;
use std::path::PathBuf;

use crate::BoxError;
use crate::args::Args;
use crate::process::{ChildProcess, CpuSet};
use crate::servers::{
    ServerKind, WorkDir, free_address, wait_for_listener, wait_for_response, wait_for_tls_response,
};
use crate::tls::Certificates;

mod background;
mod cache_cluster;
mod cache_config;
mod http_config;
mod production_config;
mod tcp_config;

use background::{MetricsScraper, SecondNode};
pub(crate) use production_config::LogFormat;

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
    /// tidegate with two HTTP routes and no cache.
    TidegateNoCachedRoute,
    /// The same routes, with a cache on the route that receives no requests.
    TidegateOtherCachedRoute,
    /// Three tidegate nodes whose cache has `scope: cluster`.
    TidegateClusterScope,
    /// Three tidegate nodes whose cache has `scope: node`.
    TidegateNodeScope,
    /// HAProxy with `option splice-auto`. Its heuristic never splices for a fast client. For HTTP
    /// it sends the same forwarding headers as tidegate.
    Haproxy,
    /// HAProxy with `option splice-request` and `splice-response`: it splices always.
    HaproxySplice,
    /// HAProxy without splicing.
    HaproxyPlain,
    /// HAProxy for HTTP, without forwarding headers.
    HaproxyNoForwardingHeaders,
    /// nginx, with the stream module for TCP. For HTTP it sends the same forwarding headers as
    /// tidegate.
    Nginx,
    /// nginx for HTTP, without forwarding headers.
    NginxNoForwardingHeaders,
    /// nginx as a cache that sends stored responses with `sendfile`.
    NginxSendfile,
    /// nginx that relays a TCP half-close, as the other proxies do, instead of closing both sides.
    NginxHalfClose,
    /// Varnish with malloc storage. It has one thread per busy connection.
    Varnish,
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
            Peer::TidegateNoCachedRoute => "tidegate-no-cache",
            Peer::TidegateOtherCachedRoute => "tidegate-other-route",
            Peer::TidegateClusterScope => "tidegate-scope-cluster",
            Peer::TidegateNodeScope => "tidegate-scope-node",
            Peer::Haproxy => "haproxy",
            Peer::HaproxySplice => "haproxy-splice",
            Peer::HaproxyPlain => "haproxy-plain",
            Peer::HaproxyNoForwardingHeaders => "haproxy-bare",
            Peer::Nginx => "nginx",
            Peer::NginxNoForwardingHeaders => "nginx-bare",
            Peer::NginxSendfile => "nginx-sendfile",
            Peer::NginxHalfClose => "nginx-half-close",
            Peer::Varnish => "varnish",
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
            Peer::Haproxy
            | Peer::HaproxySplice
            | Peer::HaproxyPlain
            | Peer::HaproxyNoForwardingHeaders => Some(("haproxy", "haproxy")),
            Peer::Nginx
            | Peer::NginxNoForwardingHeaders
            | Peer::NginxSendfile
            | Peer::NginxHalfClose => Some(("nginx", "nginx-light libnginx-mod-stream")),
            Peer::Varnish => Some(("varnishd", "varnish")),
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
    /// The access log, if the proxy writes one.
    pub access_log: Option<PathBuf>,
    /// The address of the admin API, if the proxy is tidegate.
    pub admin: Option<SocketAddr>,
    /// The rest of the cluster, if clients connect to all of its nodes.
    other_nodes: Vec<Proxy>,
    _scraper: Option<MetricsScraper>,
    _second_node: Option<SecondNode>,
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
            return Ok(Proxy::direct(server));
        }
        if matches!(peer, Peer::TidegateClusterScope | Peer::TidegateNodeScope) {
            return cache_cluster::start(peer, server, cpus, dir, args);
        }
        let listen = free_address()?;
        let name = format!("{}-{}", peer.name(), listen.port());
        let log = dir.path(&format!("{name}.log"));
        let mut access_log = production_config::access_log_path(dir, listen);
        let (mut admin_address, mut scraper, mut second_node) = (None, None, None);
        let certificates = kind.terminates_tls().then(|| Certificates::in_dir(dir));
        let certificates = certificates.as_ref();
        let varnish_arguments;
        let (program, arguments, config): (PathBuf, Vec<&str>, String) = match peer {
            Peer::Haproxy
            | Peer::HaproxySplice
            | Peer::HaproxyPlain
            | Peer::HaproxyNoForwardingHeaders => {
                // HAProxy cannot open a log file, so it logs to its standard output.
                access_log.clone_from(&log);
                let config = match kind.is_http() {
                    true => http_config::haproxy(peer, kind, listen, server, certificates),
                    false => tcp_config::haproxy(peer, listen, server, certificates),
                };
                (args.haproxy.clone(), vec!["-db", "-f"], config)
            }
            Peer::Nginx
            | Peer::NginxNoForwardingHeaders
            | Peer::NginxSendfile
            | Peer::NginxHalfClose => {
                let config = match kind.is_http() {
                    true => http_config::nginx(peer, kind, listen, server, dir, certificates, args),
                    false => tcp_config::nginx(peer, listen, server, dir, certificates, args),
                };
                (args.nginx.clone(), vec!["-e", "stderr", "-c"], config)
            }
            Peer::Varnish => {
                varnish_arguments = cache_config::varnish_arguments(listen, dir, &name, args);
                let arguments = varnish_arguments.iter().map(String::as_str).collect();
                ("varnishd".into(), arguments, cache_config::varnish(server))
            }
            _ => {
                let admin = free_address()?;
                admin_address = Some(admin);
                let program = match &args.before {
                    Some(baseline) if peer == Peer::TidegateBaseline => baseline,
                    _ => &args.tidegate,
                };
                let extra_config = [
                    certificates.map(tidegate_tls_config).unwrap_or_default(),
                    if kind.is_http() {
                        http_config::tidegate_rule(peer, kind, server, args)
                    } else {
                        String::new()
                    },
                ]
                .concat();
                let mut clustered = |config: &dyn Fn(SocketAddr, SocketAddr) -> String| {
                    let node = SecondNode::start(program, config, dir)?;
                    let config = config(listen, admin) + &node.measured_node_config();
                    second_node = Some(node);
                    Ok::<_, BoxError>(config)
                };
                let config = match (peer, kind) {
                    (_, ServerKind::HttpProduction(format)) => clustered(&|listen, admin| {
                        let features = production_config::tidegate(format, dir, listen);
                        tidegate_config(1, listen, server, admin, &features)
                    })?,
                    (Peer::TidegateFull, _) => {
                        scraper = Some(MetricsScraper::start(admin));
                        clustered(&|listen, admin| tidegate_full_config(listen, server, admin))?
                    }
                    (Peer::TidegatePaced, _) => {
                        tidegate_config(1, listen, server, admin, BANDWIDTH_LIMIT_CONFIG)
                    }
                    (Peer::TidegateTwoWorkers, _) => {
                        tidegate_config(2, listen, server, admin, &extra_config)
                    }
                    (Peer::TidegatePassthrough, _) => {
                        tidegate_config(1, listen, server, admin, PASSTHROUGH_CONFIG)
                    }
                    _ => tidegate_config(1, listen, server, admin, &extra_config),
                };
                (program.clone(), vec!["run", "--config"], config)
            }
        };
        let config = dir.write(&format!("{name}.conf"), &config)?;
        let mut arguments = arguments;
        arguments.push(config.to_str().ok_or("the path is not valid UTF-8")?);
        let mut process = ChildProcess::start(&program, &arguments, cpus, true, &log)?;
        match kind {
            ServerKind::Redis
            | ServerKind::Http
            | ServerKind::HttpOverTcp
            | ServerKind::HttpProduction(_)
            | ServerKind::HttpCache
            | ServerKind::HttpGzip => wait_for_response(listen, kind, &mut process, &log),
            ServerKind::Iperf
            | ServerKind::Https
            | ServerKind::Http2
            | ServerKind::Http2ManyStreams
            | ServerKind::Grpc => wait_for_listener(listen, &mut process, &log),
            ServerKind::RedisTlsTermination | ServerKind::RedisTlsPassthrough => {
                wait_for_tls_response(listen, dir, &mut process, &log)
            }
        }
        .map_err(|error| format!("{}: {error}", peer.name()))?;
        Ok(Proxy {
            address: listen,
            process: Some(process),
            access_log: matches!(kind, ServerKind::HttpProduction(_)).then_some(access_log),
            admin: admin_address,
            other_nodes: Vec::new(),
            _scraper: scraper,
            _second_node: second_node,
        })
    }

    /// This proxy, followed by the other nodes that clients connect to.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Proxy> + Clone {
        std::iter::once(self).chain(&self.other_nodes)
    }

    fn direct(address: SocketAddr) -> Proxy {
        Proxy {
            address,
            process: None,
            access_log: None,
            admin: None,
            other_nodes: Vec::new(),
            _scraper: None,
            _second_node: None,
        }
    }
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

/// The configuration for `Peer::TidegateFull`: health checks, and limits that are never reached.
fn tidegate_full_config(listen: SocketAddr, server: SocketAddr, admin: SocketAddr) -> String {
    format!(
        "workers: 1\nshutdown_timeout: 1s\nlog: {{ level: warn }}\nadmin: {{ listen: \"{admin}\" }}\nrules:\n  - name: bench\n    \
         listen: \"{listen}\"\n    backends: [\"{server}\"]\n    \
         rate_limit: {{ enabled: true, requests_per_second: 1000000, burst: 2000000 }}\n    \
         connection_limit: {{ per_client: 15000, total: 15000 }}\n"
    )
}
