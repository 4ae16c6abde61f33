//! The role of a Redis server. `INFO replication` follows a successful PING, because a server also
//! responds to INFO while it is loading its data.

use super::redis::{RedisPing, encode_command};
use super::{Dialogue, Finding, Step};
use crate::health::role::{RoleReport, ServerRole};

pub(super) struct RedisRole {
    ping: RedisPing,
    awaits_info: bool,
    role: Option<ServerRole>,
}

impl RedisRole {
    pub(super) fn new(ping: RedisPing) -> Self {
        RedisRole { ping, awaits_info: false, role: None }
    }

    /// Evaluates the reply to INFO, which consists of `line` and `rest`, once it is complete.
    fn read_info(&mut self, line: &[u8], rest: &[u8]) -> Option<Finding> {
        let Some(length) = bulk_length(line) else {
            let reply = self.ping.redact_reply(line.strip_prefix(b"-").unwrap_or(line));
            return Some(Finding::Down(format!("INFO replication: {reply}")));
        };
        let info = String::from_utf8_lossy(rest.get(..length)?);
        let Some((role, description)) = parse_role(&info) else {
            return Some(Finding::Down("INFO replication reports no known role".to_owned()));
        };
        self.role = Some(role);
        Some(Finding::Up(description.to_owned()))
    }
}

impl Dialogue for RedisRole {
    fn opening(&self) -> Vec<u8> {
        self.ping.opening()
    }

    fn read(&mut self, received: &[u8]) -> Step {
        let Some(end) = received.windows(2).position(|end| end == b"\r\n") else {
            // This limits the length of the line.
            return self.ping.read(received);
        };
        if self.awaits_info {
            return match self.read_info(&received[..end], &received[end + 2..]) {
                Some(finding) => Step::End { send: encode_command(&["QUIT"]), finding },
                None => Step::NEED_MORE,
            };
        }
        match self.ping.read(received) {
            Step::End { finding: Finding::Up(_), .. } => {
                self.awaits_info = true;
                Step::Continue { used: end + 2, send: encode_command(&["INFO", "replication"]) }
            }
            step => step,
        }
    }

    fn role_report(&self) -> Option<RoleReport> {
        self.role.map(RoleReport::Serving)
    }
}

fn bulk_length(line: &[u8]) -> Option<usize> {
    std::str::from_utf8(line.strip_prefix(b"$")?).ok()?.parse().ok()
}

fn parse_role(info: &str) -> Option<(ServerRole, &'static str)> {
    let has_line = |expected: &str| info.lines().any(|line| line == expected);
    let is_online_replica = |line: &str| line.starts_with("slave") && line.contains("state=online");
    Some(match info.lines().find_map(|line| line.strip_prefix("role:"))? {
        "master" if info.lines().any(is_online_replica) => {
            (ServerRole::ReplicatedPrimary, "primary with online replicas")
        }
        "master" => (ServerRole::Primary, "primary without online replicas"),
        // The link has never been up, so the server may have no data.
        "slave" | "replica" if has_line("master_link_down_since_seconds:-1") => {
            (ServerRole::Reserved, "replica before its first synchronization")
        }
        "slave" | "replica" if has_line("master_link_status:down") => {
            (ServerRole::StaleReplica, "replica without a link to its primary")
        }
        "slave" | "replica" => (ServerRole::Replica, "replica"),
        _ => return None,
    })
}
