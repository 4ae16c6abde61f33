//! Runs `openssl s_client` for one handshake and one HTTP request, and parses its output.

use std::io::{Seek, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use super::certs::Certs;
use super::try_run_with_stdin;

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";

/// The complete output of openssl.
#[derive(Debug)]
pub(crate) struct HandshakeOutput(pub(crate) String);

/// Connects with additional `openssl s_client` arguments, requests `/` and reads the full response.
/// The server certificate must be issued by the CA of `certs`.
#[track_caller]
pub(crate) fn run_handshake(
    certs: &Certs,
    address: SocketAddr,
    arguments: &[&str],
) -> HandshakeOutput {
    let mut request = tempfile::tempfile().unwrap();
    request.write_all(REQUEST).unwrap();
    request.rewind().unwrap();
    let mut command = Command::new("openssl");
    command.args(["s_client", "-ign_eof", "-verify_return_error", "-connect"]);
    command.arg(address.to_string()).args(["-CAfile", &certs.path("ca.crt")]).args(arguments);
    let output = try_run_with_stdin(&mut command, Stdio::from(request), Duration::from_secs(20))
        .unwrap_or_else(|| panic!("openssl timed out: {command:?}"));
    let combined = [output.stdout, output.stderr].concat();
    HandshakeOutput(String::from_utf8_lossy(&combined).into_owned())
}

impl HandshakeOutput {
    /// The backend that responded.
    pub(crate) fn backend(&self) -> Option<&str> {
        self.field("Reply from upstream ")
    }

    /// The rest of the first line that starts with `name`.
    pub(crate) fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.trim().strip_prefix(name)).map(str::trim)
    }

    /// The number of the TLS alert that ended the connection.
    pub(crate) fn alert(&self) -> Option<u8> {
        let (_, number) = self.0.split_once("SSL alert number ")?;
        number.lines().next()?.trim().parse().ok()
    }

    /// Whether an earlier session was resumed.
    pub(crate) fn is_resumed(&self) -> bool {
        self.0.lines().any(|line| line.starts_with("Reused, "))
    }

    /// The server certificate, in PEM format.
    pub(crate) fn certificate(&self) -> Option<String> {
        extract_pem(&self.0)
    }

    /// Asserts that the handshake completed and that `backend` responded.
    #[track_caller]
    pub(crate) fn assert_served_by(&self, backend: &str) {
        assert!(self.0.contains("Verify return code: 0 (ok)"), "{}", self.0);
        assert_eq!(self.backend(), Some(backend), "{}", self.0);
    }
}

/// The first certificate in a text.
pub(crate) fn extract_pem(text: &str) -> Option<String> {
    let end_marker = "-----END CERTIFICATE-----";
    let start = text.find("-----BEGIN CERTIFICATE-----")?;
    let stop = start + text[start..].find(end_marker)? + end_marker.len();
    Some(text[start..stop].to_owned())
}
