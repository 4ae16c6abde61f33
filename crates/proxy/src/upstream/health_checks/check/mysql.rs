//! The MySQL check, which switches to TLS if the server rejects a plaintext login.
//!
//! MySQL negotiates TLS inside its own protocol, so `backend_tls` does not apply. The certificate is
//! not verified, as in the default mode of MySQL's own client.

use tidegate_base::common::Endpoint;
use tidegate_base::health::{Finding, MysqlLogin, MysqlTlsUpgrade};
use tidegate_net::tls::{OriginatePlan, Originator, Trust};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::connection::{Usage, connect};
use super::{CheckOutcome, CheckTarget, exchange_messages, run_dialogue};

/// How the next check of a backend logs in. Remembering this avoids a rejected login, and a line in
/// the server's error log, on every check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MysqlTransport {
    /// Plaintext first, then TLS if the server rejects that.
    #[default]
    Plaintext,
    /// TLS first.
    Tls,
    /// Plaintext only, until the server's reply changes. The TLS handshake failed, and repeated
    /// failures would count toward the server's `max_connect_errors`.
    TlsFailed,
}

/// Runs one MySQL login check, and retries over TLS if the server rejects plaintext.
/// `transport` remembers between checks which of the two works. `outcome` always contains the
/// result so far, because the caller may time out.
pub(super) async fn run_check(
    user: &str,
    target: CheckTarget<'_>,
    transport: &mut MysqlTransport,
    outcome: &mut Option<CheckOutcome>,
) {
    let previous = std::mem::take(transport);
    if previous == MysqlTransport::Tls && check_over_tls(user, target, transport, outcome).await {
        return;
    }
    let mut login = new_login(user, target);
    match connect(target, Usage::Interactive).await {
        Ok(stream) => run_dialogue(&mut login, stream, outcome).await,
        Err(error) => *outcome = Some(error.into()),
    }
    if !login.should_retry_with_tls() {
        *transport = MysqlTransport::Plaintext;
    } else if previous == MysqlTransport::TlsFailed {
        *transport = previous;
    } else if previous == MysqlTransport::Plaintext {
        check_over_tls(user, target, transport, outcome).await;
    }
}

/// Logs in on the connection of an earlier check, and discards the result.
pub(super) async fn finish_login(user: &str, target: CheckTarget<'_>, stream: TcpStream) {
    run_dialogue(&mut new_login(user, target), stream, &mut None).await;
}

/// Attempts a login, and discards the result. Unlike an abandoned handshake, a rejected login does
/// not count toward `max_connect_errors`.
pub(super) async fn complete_handshake(stream: impl AsyncRead + AsyncWrite + Unpin) {
    run_dialogue(&mut MysqlLogin::new("tidegate"), stream, &mut None).await;
}

/// Upgrades a new MySQL connection to TLS, logs in, and stores the result in `outcome`. Returns
/// whether the TLS handshake succeeded. If it did not, `outcome` is unchanged.
async fn check_over_tls(
    user: &str,
    target: CheckTarget<'_>,
    transport: &mut MysqlTransport,
    outcome: &mut Option<CheckOutcome>,
) -> bool {
    let Ok(mut stream) = connect(target, Usage::Interactive).await else { return false };
    let mut upgrade = MysqlTlsUpgrade::default();
    let Ok((Finding::Up(_), request)) = exchange_messages(&mut upgrade, &mut stream).await else {
        return false;
    };
    if stream.write_all(&request).await.is_err() {
        return false;
    }
    let plan = OriginatePlan { trust: Trust::Anybody, server_name: None, certificate: None };
    let name =
        target.name.parse().unwrap_or_else(|_| Endpoint::from(target.address.tcp_or_unspecified()));
    let Ok(stream) = Originator::new(&plan, &name).connect_plainly(stream).await else {
        // After a working handshake, one failure is more likely a restart than an incompatibility.
        if outcome.is_some() {
            *transport = MysqlTransport::TlsFailed;
        }
        return false;
    };
    (*transport, *outcome) = (MysqlTransport::Tls, None);
    run_dialogue(&mut new_login(user, target).after_upgrade(&upgrade), stream, outcome).await;
    true
}

fn new_login(user: &str, target: CheckTarget<'_>) -> MysqlLogin {
    if target.queries_role {
        MysqlLogin::for_role(user, target.mysql_password)
    } else {
        MysqlLogin::new(user)
    }
}

#[cfg(test)]
mod tests {
    use tidegate_base::common::BackendSocket;
    use tidegate_base::health::CheckKind;
    use tidegate_net::TcpOptions;
    use tokio::io::AsyncReadExt as _;

    use super::super::run_protocol_check;
    use super::*;
    use crate::upstream::plan::{BackendProtocol, MYSQL_PORT};

    #[tokio::test]
    async fn tcp_check_completes_the_handshake_only_on_the_port_of_mysql() {
        for (port, expects_login) in [(MYSQL_PORT, true), (80, false)] {
            let target = CheckTarget {
                address: &BackendSocket::Tcp(([127, 0, 0, 1], port).into()),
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
            let (client, mut server) = tokio::io::duplex(4096);
            // A greeting, and the error "access denied".
            server.write_all(b"\x03\0\0\0\x0a8\0\x03\0\0\x02\xff\x15\x04").await.unwrap();
            let (kind, mut outcome, mut received) = (CheckKind::Tcp, None, Vec::new());
            run_protocol_check(&kind, target, ("http", "a"), target.protocol, client, &mut outcome)
                .await;
            server.read_to_end(&mut received).await.unwrap();
            assert!(matches!(outcome, Some(CheckOutcome::Healthy(_))), "{outcome:?}");
            assert_eq!(!received.is_empty(), expects_login, "port {port}");
        }
    }
}
