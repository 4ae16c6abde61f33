//! Checks that speak: what to say to a server, and what its answers mean. Pure: each dialogue is fed
//! the bytes that have come, and says what to send. What a server sends is anybody's: every reader
//! here takes any bytes without a panic, and whoever feeds it bounds how many there are.

mod grpc;
mod mysql;
mod postgresql;
mod redis;
mod text;

use super::plan::CheckKind;
use crate::base::text::steers;

pub use grpc::{grpc_health_request, read_grpc_health};
pub(crate) use mysql::{MysqlLogin, MysqlTlsRequest};
use postgresql::PostgresqlStartup;
use redis::RedisPing;
use text::TextExchange;

/// Most characters of a server's own words that are shown.
const MOST_SHOWN: usize = 160;

/// A conversation with a server, from the connect to its end.
pub trait Dialogue: Send {
    /// What is sent first; empty when the server begins.
    fn opening(&self) -> Vec<u8>;

    /// Reads `received`: all that has come and was not used by an earlier step.
    fn read(&mut self, received: &[u8]) -> Step;
}

/// What to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// So many bytes are done with; this is sent, if it is anything, and then more has to come.
    Continue {
        /// Bytes that are done with.
        used: usize,
        /// What to send.
        send: Vec<u8>,
    },
    /// It is known how the server is; this is sent to end its session in order.
    End {
        /// What to send.
        send: Vec<u8>,
        /// What the answers mean.
        finding: Finding,
    },
}

/// What a server's answers mean, with the reason in words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// It serves.
    Up(String),
    /// It does not.
    Down(String),
    /// It has as many connections as it takes: it serves those, and will take others when some end.
    /// That makes it neither up nor down.
    Full(String),
}

impl Step {
    const MORE: Step = Step::Continue { used: 0, send: Vec::new() };

    fn end(finding: Finding) -> Step {
        Step::End { send: Vec::new(), finding }
    }
}

/// The dialogue of `kind`; `None`: its check is none.
pub fn dialogue(kind: &CheckKind) -> Option<Box<dyn Dialogue>> {
    Some(match kind {
        CheckKind::Tcp | CheckKind::Http { .. } | CheckKind::Grpc { .. } => return None,
        CheckKind::Exchange { send, expect } => Box::new(TextExchange::new(send, expect)),
        CheckKind::Mysql { user } => Box::new(MysqlLogin::new(user)),
        CheckKind::Postgresql { user, database } => {
            Box::new(PostgresqlStartup::new(user, database))
        }
        CheckKind::Redis { user, password } => {
            Box::new(RedisPing::new(user.as_deref(), password.as_ref()))
        }
    })
}

/// What a server has written, as text that harms no table and no terminal.
pub fn shown(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * MOST_SHOWN)]);
    let plain = |c: char| if steers(c) { ' ' } else { c };
    text.trim().chars().take(MOST_SHOWN).map(plain).collect()
}

/// Whether a server's error message says that it accepts only TLS connections. Database proxies and
/// managed services have no common error code for this.
fn demands_tls(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    ["ssl required", "ssl is required", "ssl connection required", "ssl connection is required"]
        .into_iter()
        .chain(["tls required", "tls is required", "sslmode=require"])
        .any(|phrase| message.contains(phrase))
}

/// The bytes before the first zero, and those behind it.
fn until_zero(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|&byte| byte == 0)?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

#[cfg(test)]
mod tests;
