//! Recognizes an ACME validation among the connections that a rule would reject.
//!
//! CAs validate from unpublished addresses, so access lists and limits cannot make an exception for
//! them. While a challenge is pending, a rejection therefore waits for the client's first message.
//! The client gets through only if that message requests the response to the challenge.

use std::time::Duration;

use tidegate_net::client_hello::read_hello;
use tidegate_net::tls::ManagedCertificates;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::session_record::SessionRecord;

/// How long a rejection waits for the first message. A CA sends it immediately.
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum length of the request line of an http-01 validation.
const MAX_REQUEST_LINE: usize = 512;
const READ_SIZE: usize = 2048;

/// Bounds the waiting connections of the process, so that blocked clients cannot exhaust its file
/// descriptors. Further ones are rejected immediately.
static WAITING: Semaphore = Semaphore::const_new(256);

/// The kind of challenge that a listener serves, while one is pending.
#[derive(Clone, Copy)]
pub(super) enum PendingChallenges<'a> {
    Http(&'a ManagedCertificates),
    TlsAlpn(&'a ManagedCertificates),
}

impl<'a> PendingChallenges<'a> {
    /// Returns `None` if a CA has no reason to connect to the listener of `record` now.
    pub(super) fn for_session(record: &'a SessionRecord) -> Option<Self> {
        if record.uses_tls() {
            let managed = record.rule.terminator()?.managed()?;
            managed.has_tls_challenges().then_some(Self::TlsAlpn(managed))
        } else {
            let managed = record.rule.http.as_ref()?.managed()?;
            managed.has_http_challenges().then_some(Self::Http(managed))
        }
    }

    /// Reads the client's first message into `peeked`, and returns whether it is a validation.
    pub(super) async fn is_validation(self, stream: &mut TcpStream, peeked: &mut Vec<u8>) -> bool {
        let Ok(_permit) = WAITING.try_acquire() else { return false };
        let reading = async {
            loop {
                if let Some(is_validation) = self.classify(peeked) {
                    return is_validation;
                }
                peeked.reserve(READ_SIZE);
                if !matches!(stream.read_buf(peeked).await, Ok(1..)) {
                    return false;
                }
            }
        };
        timeout(FIRST_MESSAGE_TIMEOUT, reading).await.unwrap_or(false)
    }

    /// Whether `bytes` start a validation. Returns `None` if more input is needed.
    fn classify(self, bytes: &[u8]) -> Option<bool> {
        match self {
            Self::TlsAlpn(managed) => {
                let Ok(hello) = read_hello(bytes) else { return Some(false) };
                let hello = hello?;
                Some(managed.tls_response(hello.server_name.as_deref(), &hello.alpn).is_some())
            }
            Self::Http(managed) => {
                let Some(end) = bytes.iter().position(|byte| *byte == b'\n') else {
                    return if bytes.len() > MAX_REQUEST_LINE { Some(false) } else { None };
                };
                let mut words = str::from_utf8(&bytes[..end]).unwrap_or_default().split(' ');
                let (Some(method), Some(path)) = (words.next(), words.next()) else {
                    return Some(false);
                };
                Some(managed.http_response(method, path).is_some())
            }
        }
    }
}
