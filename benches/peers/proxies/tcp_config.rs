//! TCP configurations for HAProxy and nginx.

use std::net::SocketAddr;

use super::{Peer, nginx_tls_config};
use crate::args::Args;
use crate::host;
use crate::servers::WorkDir;
use crate::tls::Certificates;
use crate::versions::NginxBuild;

pub(super) fn haproxy(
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

pub(super) fn nginx(
    peer: Peer,
    listen: SocketAddr,
    server: SocketAddr,
    dir: &WorkDir,
    certificates: Option<&Certificates>,
    args: &Args,
) -> String {
    // nginx resolves a relative path against its own prefix.
    let module = &args.nginx_stream_module;
    let module = std::path::absolute(module).unwrap_or_else(|_| module.clone());
    let load_module = match NginxBuild::detect(&args.nginx).has_static_stream_module {
        true => String::new(),
        false => format!("load_module {};\n", module.display()),
    };
    let (ssl, files) = match certificates {
        None => ("", String::new()),
        Some(certificates) => (" ssl", nginx_tls_config(certificates)),
    };
    let half_close = if peer == Peer::NginxHalfClose { "proxy_half_close on; " } else { "" };
    let connections = host::soft_descriptor_limit().saturating_sub(50);
    let pid = dir.path(&format!("nginx-{}.pid", listen.port()));
    format!(
        "{load_module}daemon off;\nworker_processes 1;\npid {};\nerror_log stderr error;\n\
         events {{ worker_connections {connections}; }}\n\
         stream {{ server {{ listen {listen} backlog=4096{ssl}; {files}{half_close}proxy_pass {server}; proxy_timeout 10m; }} }}\n",
        pid.display()
    )
}
