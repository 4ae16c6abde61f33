//! Opens the connection of a health check.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use socket2::SockRef;
use tidegate_base::common::BackendSocket;
use tidegate_base::health::CheckKind;
use tidegate_net::connect::connect_with_delayed_ack;
use tidegate_net::{self as net, HeaderVersion, ProxyInfo, write_header, write_local};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::CheckTarget;
use crate::upstream::plan::BackendProtocol;

/// How a check uses its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    /// The check writes at most once and never reads first. It needs no `TCP_NODELAY`, and its data
    /// or FIN can carry the last ACK of the handshake.
    OneShot,
    /// Either side may write first or repeatedly, so a delayed ACK could stall the check.
    Interactive,
}

impl Usage {
    pub(super) fn of(kind: &CheckKind, target: CheckTarget<'_>) -> Usage {
        if target.tls.is_some() || target.send_proxy.is_some() || target.queries_role {
            return Usage::Interactive;
        }
        let is_one_shot = match kind {
            CheckKind::Tcp => !target.expects_mysql_greeting(),
            // A backend may delay the body until its headers are acknowledged.
            CheckKind::Http { expect_body: None, .. } => target.protocol != BackendProtocol::Http2,
            _ => false,
        };
        if is_one_shot { Usage::OneShot } else { Usage::Interactive }
    }
}

/// Connects to the backend and sends the PROXY header, if it expects one.
pub(super) async fn connect(target: CheckTarget<'_>, usage: Usage) -> io::Result<TcpStream> {
    let mut stream = match target.address {
        BackendSocket::Unix(path) => net::unix::connect(path).await?,
        BackendSocket::Tcp(address) if usage == Usage::OneShot => {
            connect_with_delayed_ack(*address).await?
        }
        BackendSocket::Tcp(address) => net::connect(*address, target.tcp).await?,
    };
    if let Some(kept) = target.kept_socket {
        *kept.lock() = SockRef::from(&stream).try_clone().ok();
    }
    if let Some(version) = target.send_proxy {
        let header = local_proxy_header(version, target, &stream)?;
        stream.write_all(&header).await?;
    }
    Ok(stream)
}

/// The PROXY header for a connection that has no client. Version 2 has the `LOCAL` command. For
/// version 1 the specification recommends the connection's own addresses, because some backends
/// reject `UNKNOWN`. A Unix socket has no such addresses, so it reports the loopback address.
fn local_proxy_header(
    version: HeaderVersion,
    target: CheckTarget<'_>,
    stream: &TcpStream,
) -> io::Result<Vec<u8>> {
    if version == HeaderVersion::V2 {
        return Ok(write_local(version));
    }
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let (source, destination) = match target.address {
        BackendSocket::Unix(_) => (loopback, loopback),
        BackendSocket::Tcp(_) => (stream.local_addr()?, stream.peer_addr()?),
    };
    let info = ProxyInfo { source, destination, server_name: None, alpn: None, tls: None };
    Ok(write_header(version, &info))
}

#[cfg(test)]
mod tests {
    use tidegate_net::TcpOptions;
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    fn http_check(expect_body: Option<&str>) -> CheckKind {
        CheckKind::Http {
            path: "/".to_owned(),
            host: None,
            expect_status: Vec::new(),
            expect_body: expect_body.map(str::to_owned),
        }
    }

    #[tokio::test]
    async fn one_shot_checks_skip_nodelay_and_close_normally() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let plain = CheckTarget {
            address: &BackendSocket::Tcp(listener.local_addr().unwrap()),
            name: "a",
            tcp: &TcpOptions::default(),
            request: None,
            queries_role: false,
            mysql_password: None,
            send_proxy: None,
            tls: None,
            protocol: BackendProtocol::Http1,
            kept_socket: None,
        };
        let greeting = CheckKind::Exchange { send: Vec::new(), expect: b"220".to_vec() };
        for (kind, target, nodelay) in [
            (CheckKind::Tcp, plain, false),
            (http_check(None), plain, false),
            (http_check(Some("ok")), plain, true),
            (http_check(None), CheckTarget { protocol: BackendProtocol::Http2, ..plain }, true),
            (http_check(None), CheckTarget { send_proxy: Some(HeaderVersion::V2), ..plain }, true),
            (greeting, plain, true),
        ] {
            let stream = connect(target, Usage::of(&kind, target)).await.unwrap();
            assert_eq!(stream.nodelay().unwrap(), nodelay, "{kind:?}");
            drop(stream);
            let (mut accepted, _) = listener.accept().await.unwrap();
            accepted.read_to_end(&mut Vec::new()).await.unwrap();
        }
    }
}
