//! HTTP configurations for the proxies. All use keep-alive connections to the backend.

use std::net::SocketAddr;

use crate::machine;
use crate::servers::{Folder, Kind};
use crate::tls::Certificates;
use crate::web::temporary_paths;

use super::{Peer, nginx_ends};

/// An HTTP rule. If the peer has routes, they all share the backend.
pub(super) fn tidegate_rule(peer: Peer, kind: Kind, server: SocketAddr) -> String {
    let more = match kind {
        Kind::Http2 => format!("http: {{ max_streams: {STREAMS} }}"),
        Kind::Grpc => "http: { backend_protocol: h2 }".to_owned(),
        Kind::WebCoded => "compression: { algorithms: [gzip] }".to_owned(),
        _ => String::new(),
    };
    let routes = match peer {
        Peer::TidegateRoutes => 20,
        Peer::TidegateManyRoutes => 2000,
        _ => return format!("\n    protocol: http\n    {more}"),
    };
    let mut rule = "\n    protocol: http\n    routes:".to_owned();
    for route in 0..routes {
        rule += &format!(
            "\n      - {{ name: r{route}, match: {{ path_prefix: /r{route} }}, backends: [\"{server}\"], \
             health_check: {{ type: none }} }}"
        );
    }
    rule
}

/// The headers that tidegate sends to a backend by default.
const TOLD: [(&str, &str); 4] = [
    ("Host", "$http_host"),
    ("X-Forwarded-For", "$proxy_add_x_forwarded_for"),
    ("X-Forwarded-Proto", "$scheme"),
    ("X-Request-Id", "$request_id"),
];

/// The concurrent stream limit for all proxies, high enough for every case.
const STREAMS: usize = 1000;

/// The nginx settings for backend keep-alive and, except for `NginxBare`, the same forwarding
/// headers as tidegate.
pub(super) fn nginx(
    peer: Peer,
    kind: Kind,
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
    let name = format!("{}-{}", peer.name(), listen.port());
    let http2 = if kind.is_http2() { " http2" } else { "" };
    // Use the same compression level as tidegate.
    let gzip = match kind {
        Kind::WebCoded => "gzip on; gzip_comp_level 2; gzip_proxied any; gzip_types text/plain;",
        _ => "",
    };
    // Both modules have the same directives, prefixed with the module name.
    let (module, pass) = match kind {
        Kind::Grpc => ("grpc", "grpc_pass grpc://backend;"),
        _ => (
            "proxy",
            "proxy_pass http://backend; proxy_http_version 1.1; proxy_set_header Connection \"\";",
        ),
    };
    let told: String = TOLD
        .iter()
        .filter(|_| peer == Peer::Nginx)
        .map(|(name, value)| format!(" {module}_set_header {name} {value};"))
        .collect();
    format!(
        "daemon off;\nworker_processes 1;\npid {pid};\nerror_log stderr error;\n\
         events {{ worker_connections {connections}; }}\n\
         http {{\n  access_log off; keepalive_requests 1000000000; http2_max_concurrent_streams {STREAMS}; {gzip}\n{temporary}  \
         upstream backend {{ server {server}; keepalive {STREAMS}; keepalive_requests 1000000000; }}\n  \
         server {{ listen {listen} backlog=4096{ssl}{http2}; {files}location / {{\n    \
         {pass}{told}\n  }} }}\n}}\n",
        pid = folder.path(&format!("{name}.pid")).display(),
        temporary = temporary_paths(folder, &name),
    )
}

pub(super) fn haproxy(
    kind: Kind,
    listen: SocketAddr,
    server: SocketAddr,
    ends: Option<&Certificates>,
) -> String {
    let tls = ends.map(|ends| format!(" ssl crt {}", ends.both())).unwrap_or_default();
    let (client, backend) = match kind {
        Kind::Http2 => (" alpn h2", ""),
        Kind::Grpc => (" proto h2", " proto h2"),
        _ => ("", ""),
    };
    let maxconn = machine::descriptors().saturating_sub(300).clamp(1000, 20_000) / 2;
    format!(
        "global\n  nbthread 1\n  maxconn {maxconn}\n  maxpipes 64\n  tune.h2.max-concurrent-streams {STREAMS}\n\
         defaults\n  mode http\n  timeout connect 2s\n  timeout client 10m\n  timeout server 10m\n  \
         option splice-auto\n  option forwardfor\n  http-reuse always\n\
         listen bench\n  bind {listen} backlog 4096{tls}{client}\n  server backend {server}{backend}\n"
    )
}
