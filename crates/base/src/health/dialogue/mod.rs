//! Protocol-aware health checks, without I/O. Each dialogue is fed the received bytes and returns
//! the bytes to send. Server input is untrusted: every parser accepts any bytes without panicking,
//! and the caller bounds their number.

mod grpc;
mod mysql;
mod patroni;
mod postgresql;
mod redis;
mod redis_role;
mod text;

pub use grpc::{grpc_health_request, read_grpc_health};
pub use mysql::{MysqlLogin, MysqlTlsUpgrade};
pub use patroni::read_patroni_status;
use postgresql::PostgresqlStartup;
use redis::RedisPing;
use redis_role::RedisRole;
use text::TextExchange;

use super::plan::{CheckKind, Password};
use super::role::RoleReport;
use crate::common::text::steers;

/// Maximum number of characters shown from a server's message.
const MAX_MESSAGE_CHARS: usize = 160;

/// The message exchange of one health check.
pub trait Dialogue: Send {
    /// The bytes to send first; empty if the server speaks first.
    fn opening(&self) -> Vec<u8>;

    /// Processes `received`, which contains all bytes that earlier steps have not consumed.
    fn read(&mut self, received: &[u8]) -> Step;

    /// The server's statement about its role, once a [`role_dialogue`] has ended.
    fn role_report(&self) -> Option<RoleReport> {
        None
    }
}

/// The caller's next action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Consume `used` bytes, write `send` if it is not empty, and read more.
    Continue {
        /// The number of bytes consumed.
        used: usize,
        /// The bytes to send.
        send: Vec<u8>,
    },
    /// The check has a result. Writing `send` closes the session gracefully.
    End {
        /// The bytes to send.
        send: Vec<u8>,
        /// The result.
        finding: Finding,
    },
}

/// The result of a dialogue, with a description for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The server is healthy.
    Up(String),
    /// The server is unhealthy.
    Down(String),
    /// The server is at its connection limit. It still serves existing clients, so this counts as
    /// neither up nor down.
    Full(String),
}

impl Step {
    const NEED_MORE: Step = Step::Continue { used: 0, send: Vec::new() };

    fn end(finding: Finding) -> Step {
        Step::End { send: Vec::new(), finding }
    }
}

/// The dialogue for `kind`, or `None` for TCP, HTTP and gRPC checks.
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

/// The dialogue for `kind` that also queries the server's role, if the protocol has one.
pub fn role_dialogue(
    kind: &CheckKind,
    mysql_password: Option<&Password>,
) -> Option<Box<dyn Dialogue>> {
    match kind {
        CheckKind::Mysql { user } => Some(Box::new(MysqlLogin::for_role(user, mysql_password))),
        CheckKind::Redis { user, password } => {
            Some(Box::new(RedisRole::new(RedisPing::new(user.as_deref(), password.as_ref()))))
        }
        _ => None,
    }
}

/// Converts server output to bounded text that is safe for tables and terminals.
pub fn shown(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(4 * MAX_MESSAGE_CHARS)]);
    let sanitize = |c: char| if steers(c) { ' ' } else { c };
    text.trim().chars().take(MAX_MESSAGE_CHARS).map(sanitize).collect()
}

/// Whether an error message indicates that the server accepts only TLS connections. Database
/// proxies and managed services have no common error code for this.
fn requires_tls(message: &str) -> bool {
    let message = message.to_ascii_lowercase();
    ["ssl required", "ssl is required", "ssl connection required", "ssl connection is required"]
        .into_iter()
        .chain(["tls required", "tls is required", "sslmode=require"])
        .any(|phrase| message.contains(phrase))
}

/// Splits at the first NUL byte.
fn split_at_nul(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let end = bytes.iter().position(|&byte| byte == 0)?;
    Some((&bytes[..end], &bytes[end + 1..]))
}

#[cfg(test)]
mod role_tests;
#[cfg(test)]
mod tests;
