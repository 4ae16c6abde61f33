//! Runs `dns` and `udp` health checks.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tidegate_base::health::DatagramCheck;
use tidegate_net::{self as net, HeaderVersion, write_local};
use tokio::net::UdpSocket;

use super::{CheckOutcome, CheckTarget, Millis};

/// How often the request is sent within the timeout. The first check alone decides a backend's
/// state, so one lost datagram must not fail it.
const TRANSMISSIONS: u32 = 3;
/// Neighbor discovery takes three seconds to fail, which is longer than the default check timeout.
const NEIGHBOR_TIMEOUT: Duration = Duration::from_secs(4);
const SEND_QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Checks once. Each check has a new socket, so that a late response cannot pass the next check.
pub(in crate::upstream) async fn run_datagram_check(
    check: &DatagramCheck,
    target: CheckTarget<'_>,
    timeout: Duration,
) -> CheckOutcome {
    let Some(address) = target.address.tcp() else {
        return CheckOutcome::Unhealthy("a Unix socket cannot be checked over UDP".to_owned());
    };
    // Version 1 of the PROXY protocol is not defined for UDP.
    let header = target.send_proxy.filter(|version| *version == HeaderVersion::V2).map(write_local);
    match exchange(check, address, header.unwrap_or_default(), timeout).await {
        Ok(outcome) => outcome,
        Err(error) => datagram_failure(&error),
    }
}

/// Sends the check's datagram up to `TRANSMISSIONS` times within `timeout`, and evaluates the
/// responses. Without a matching response, only an open-port check passes.
async fn exchange(
    check: &DatagramCheck,
    address: SocketAddr,
    proxy_header: Vec<u8>,
    timeout: Duration,
) -> io::Result<CheckOutcome> {
    let socket = connect(address).await?;
    let id: u16 = rand::random();
    let request = [proxy_header, check.request(id)].concat();
    let mut buffer = vec![0; check.buffer_size()];
    let mut has_responded = false;
    for _ in 0..TRANSMISSIONS {
        let attempt = async {
            socket.send(&request).await?;
            loop {
                let length = socket.recv(&mut buffer).await?;
                has_responded = true;
                if let Some(finding) = check.evaluate(id, &buffer[..length]) {
                    return io::Result::Ok(CheckOutcome::from(finding));
                }
                // A backend that keeps sending must not delay other checks.
                tokio::task::yield_now().await;
            }
        };
        if let Ok(result) = tokio::time::timeout(timeout / TRANSMISSIONS, attempt).await {
            return result;
        }
    }
    Ok(match check {
        DatagramCheck::OpenPort => {
            wait_until_sent(&socket).await?;
            CheckOutcome::Healthy("no ICMP error".to_owned())
        }
        _ if has_responded => CheckOutcome::Unhealthy("unexpected response".to_owned()),
        _ => CheckOutcome::Unhealthy(format!("timed out after {}", Millis(timeout))),
    })
}

/// Waits for the result of neighbor discovery. The absence of an ICMP error means nothing while the
/// request is still queued on this host.
async fn wait_until_sent(socket: &UdpSocket) -> io::Result<()> {
    let sent = async {
        while net::datagram::has_unsent(socket) {
            tokio::time::sleep(SEND_QUEUE_POLL_INTERVAL).await;
        }
    };
    // A timeout is not a failure, because some drivers release transmitted datagrams late.
    let _ = tokio::time::timeout(NEIGHBOR_TIMEOUT, sent).await;
    socket.take_error()?.map_or(Ok(()), Err)
}

/// Opens a UDP socket that is connected to `address`, so that it receives ICMP errors and only the
/// backend's datagrams.
async fn connect(address: SocketAddr) -> io::Result<UdpSocket> {
    let wildcard: SocketAddr = match address {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(wildcard).await?;
    net::datagram::enable_errors(&socket, address)?;
    socket.connect(address).await?;
    // The kernel may assign the port of a stopped local backend, and the check would reach itself.
    if socket.local_addr()? == address {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    Ok(socket)
}

/// The outcome of a check whose datagram caused `error`.
pub(in crate::upstream) fn datagram_failure(error: &io::Error) -> CheckOutcome {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            CheckOutcome::Inconclusive("no local port available for the check".to_owned())
        }
        io::ErrorKind::ConnectionRefused => {
            CheckOutcome::Unhealthy("UDP port is closed".to_owned())
        }
        _ if net::is_resource_exhaustion(error) => {
            CheckOutcome::Inconclusive(format!("udp: {error}"))
        }
        _ => CheckOutcome::Unhealthy(format!("udp: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn error_for_a_queued_request_is_awaited() {
        // A socket that is connected to itself reserves the port, which is closed for other senders.
        let closed = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = closed.local_addr().unwrap();
        closed.connect(address).await.unwrap();
        let socket = connect(address).await.unwrap();
        // `MSG_MORE` keeps the datagram queued until the next send.
        socket2::SockRef::from(&socket).send_with_flags(b"a", libc::MSG_MORE).unwrap();
        let release = async {
            tokio::task::yield_now().await;
            socket.send(b"b").await.unwrap();
        };
        let (result, ()) = tokio::join!(wait_until_sent(&socket), release);
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
    }
}
