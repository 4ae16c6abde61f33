//! MySQL and MariaDB: reads the greeting, logs in without a password, runs a no-op statement and
//! sends `COM_QUIT`. The statement detects a Galera node that is not ready, which accepts logins
//! but rejects all queries. A role check can use a password, and runs further queries.
//!
//! The login is needed because a connection that closes earlier counts toward `max_connect_errors`.
//! The server then blocks this host, including proxied clients. A successful login resets the
//! count.
//!
//! A server that requires TLS rejects the plaintext login. The check then reconnects, sends
//! [`MysqlTlsUpgrade`] and logs in over TLS.
//!
//! The packets: <https://dev.mysql.com/doc/dev/mysql-server/latest/PAGE_PROTOCOL.html>.

mod auth;
mod role;

use self::auth::{NATIVE, PasswordAuth};
use self::role::{GALERA_QUERY, Progress, RoleResults};
use super::{Dialogue, Finding, Step, requires_tls, shown, split_at_nul};
use crate::health::plan::Password;
use crate::health::role::RoleReport;

/// `CLIENT_LONG_PASSWORD`, `CLIENT_PROTOCOL_41`, `CLIENT_SECURE_CONNECTION`, `CLIENT_PLUGIN_AUTH`.
const CAPABILITIES: u32 = 0x0000_0001 | 0x0000_0200 | 0x0000_8000 | 0x0008_0000;
/// The capability flag for TLS.
const CLIENT_SSL: u32 = 0x0000_0800;
/// The maximum packet size advertised to the server.
const MAX_PACKET_SIZE: u32 = 1 << 24;
/// The maximum size of a packet that is parsed.
const MAX_RESPONSE_SIZE: usize = 16 * 1024;
/// utf8mb3, which every version supports.
const CHARSET: u8 = 33;
/// A `COM_QUERY` that needs no privileges and returns no rows.
const NOOP_QUERY: &[u8] = b"\x03DO 1";
const COM_QUIT: &[u8] = b"\x01";
/// Error codes for the server's and the user's connection limits.
const CONNECTION_LIMIT_ERRORS: [u16; 3] = [1040, 1203, 1226];
/// `ER_SECURE_TRANSPORT_REQUIRED`.
const TLS_REQUIRED: u16 = 3159;
/// `ER_ACCESS_DENIED_ERROR`. This is also the reply to a plaintext login for an account with
/// `REQUIRE SSL`, and MariaDB 10's reply under `require_secure_transport`.
const ACCESS_DENIED: u16 = 1045;
/// The reply of a Galera node that has no quorum, is joining, or has `wsrep_reject_queries` set.
const GALERA_NOT_READY: u16 = 1047;

/// The exchange that precedes a TLS handshake. It ends with the `SSLRequest` packet to send and
/// `Up` with the server version, or with the reason why the server does not accept the connection.
#[derive(Default)]
pub struct MysqlTlsUpgrade {
    greeting: Vec<u8>,
}

impl Dialogue for MysqlTlsUpgrade {
    fn opening(&self) -> Vec<u8> {
        Vec::new()
    }

    fn read(&mut self, received: &[u8]) -> Step {
        match parse_packet(received) {
            Ok(None) => Step::NEED_MORE,
            // An error packet starts with 0xff, and a greeting with the protocol version 10.
            Ok(Some((_, [0xff, error @ ..]))) => Step::end(classify_error(error)),
            Ok(Some((_, [10, greeting @ ..]))) if offers_tls(greeting) => {
                self.greeting = greeting.to_vec();
                Step::End {
                    send: encode_packet(1, &login_prefix(CAPABILITIES | CLIENT_SSL)),
                    finding: Finding::Up(server_version(greeting)),
                }
            }
            _ => Step::end(Finding::Down("the server does not offer TLS".to_owned())),
        }
    }
}

/// A check that logs in, and optionally queries the role of the server.
pub struct MysqlLogin {
    user: String,
    /// `None` for an account without a password.
    auth: Option<PasswordAuth>,
    queries_role: bool,
    /// Set once the first role query has been sent.
    results: Option<RoleResults>,
    report: Option<RoleReport>,
    /// The server version from the greeting.
    version: Option<String>,
    auth_switched: bool,
    logged_in: bool,
    /// The greeting was read before a TLS handshake, so the client speaks first.
    is_encrypted: bool,
    offers_tls: bool,
    /// The server rejected the login in a way that TLS may fix.
    may_require_tls: bool,
}

impl MysqlLogin {
    /// Starts a login as `user`.
    pub fn new(user: &str) -> Self {
        MysqlLogin {
            user: user.to_owned(),
            auth: None,
            queries_role: false,
            results: None,
            report: None,
            version: None,
            auth_switched: false,
            logged_in: false,
            is_encrypted: false,
            offers_tls: false,
            may_require_tls: false,
        }
    }

    /// Starts a login that is followed by the role queries.
    pub fn for_role(user: &str, password: Option<&Password>) -> Self {
        MysqlLogin {
            auth: password.map(PasswordAuth::new),
            queries_role: true,
            ..MysqlLogin::new(user)
        }
    }

    /// Makes this the login that follows `upgrade` and the TLS handshake.
    pub fn after_upgrade(mut self, upgrade: &MysqlTlsUpgrade) -> Self {
        self.read_greeting(&upgrade.greeting);
        self.is_encrypted = true;
        self
    }

    /// Whether the login was rejected and is worth repeating over TLS.
    pub fn should_retry_with_tls(&self) -> bool {
        self.offers_tls && self.may_require_tls
    }

    fn read_greeting(&mut self, greeting: &[u8]) {
        self.version = Some(server_version(greeting));
        self.offers_tls = offers_tls(greeting);
        if let Some(auth) = &mut self.auth {
            auth.read_greeting(greeting);
        }
    }

    /// The response to a packet of type `kind` during the login, if it needs one.
    fn authenticate(&mut self, kind: u8, data: &[u8]) -> Result<Option<Vec<u8>>, String> {
        // 0xfe is an `AuthSwitchRequest`, and 1 is `AuthMoreData`.
        let is_switch = kind == 0xfe && !std::mem::replace(&mut self.auth_switched, true);
        match &mut self.auth {
            Some(auth) if is_switch => auth.switch(data).map(Some),
            Some(auth) if kind == 1 => auth.respond(data, self.is_encrypted),
            Some(_) => Err("unexpected authentication request".to_owned()),
            // The other method also accepts an empty response.
            None if is_switch => Ok(Some(Vec::new())),
            None => Err(format!(
                "`{}` cannot log in without a password: use an account with no password and no privileges for the check",
                self.user
            )),
        }
    }

    /// Continues the role queries after a packet of `used` bytes.
    fn advance_queries(&mut self, progress: Progress, used: usize) -> Step {
        let finding = match progress {
            Progress::NeedMore => return Step::Continue { used, send: Vec::new() },
            Progress::Send(query) => return Step::Continue { used, send: encode_packet(0, query) },
            Progress::Invalid => Finding::Down("unexpected result of a role query".to_owned()),
            Progress::Done(report, description) => {
                self.report = Some(report);
                match report {
                    RoleReport::Serving(_) | RoleReport::BusyDonor { .. } => {
                        Finding::Up(description.to_owned())
                    }
                    RoleReport::Stopped => Finding::Down(description.to_owned()),
                }
            }
        };
        Step::End { send: encode_packet(0, COM_QUIT), finding }
    }

    /// The `HandshakeResponse41` packet.
    fn login_payload(&self) -> Vec<u8> {
        let mut out = login_prefix(CAPABILITIES | if self.is_encrypted { CLIENT_SSL } else { 0 });
        out.extend(self.user.bytes().chain([0]));
        let scramble = self.auth.as_ref().map(PasswordAuth::scramble).unwrap_or_default();
        out.push(scramble.len() as u8);
        out.extend(scramble);
        out.extend(self.auth.as_ref().map_or(NATIVE, |auth| auth.plugin));
        out
    }
}

impl Dialogue for MysqlLogin {
    fn opening(&self) -> Vec<u8> {
        if self.is_encrypted { encode_packet(2, &self.login_payload()) } else { Vec::new() }
    }

    fn read(&mut self, received: &[u8]) -> Step {
        let down = |text: &str| Step::end(Finding::Down(text.to_owned()));
        let (sequence_id, payload) = match parse_packet(received) {
            Ok(Some(packet)) => packet,
            Ok(None) => return Step::NEED_MORE,
            Err(TooLong) => return down("not a MySQL response"),
        };
        let used = 4 + payload.len();
        let respond = |body: &[u8]| Step::Continue {
            used,
            send: encode_packet(sequence_id.wrapping_add(1), body),
        };
        let Some((kind, rest)) = payload.split_first() else {
            return down("not a MySQL response");
        };
        // The first byte is 0xff in an error, 10 in the greeting and 0 in an OK packet.
        if let Some(results) = &mut self.results {
            if *kind != 0xff {
                let progress = results.read(payload);
                return self.advance_queries(progress, used);
            }
            if let Some(query) = results.fallback(rest) {
                return self.advance_queries(Progress::Send(query), used);
            }
        }
        match (kind, &self.version) {
            (0xff, _) if self.queries_role && rest.starts_with(&GALERA_NOT_READY.to_le_bytes()) => {
                self.report = Some(RoleReport::Stopped);
                Step::End { send: encode_packet(0, COM_QUIT), finding: classify_error(rest) }
            }
            (0xff, _) => {
                let finding = classify_error(rest);
                // An error is classified as `Up` only if the server demands TLS.
                self.may_require_tls = matches!(finding, Finding::Up(_))
                    || (!self.logged_in && rest.starts_with(&ACCESS_DENIED.to_le_bytes()));
                Step::end(finding)
            }
            (10, None) => {
                self.read_greeting(rest);
                respond(&self.login_payload())
            }
            (_, None) => down("not a MySQL response"),
            // Sequence numbers restart with each command.
            (0, Some(_)) if !std::mem::replace(&mut self.logged_in, true) => {
                Step::Continue { used, send: encode_packet(0, NOOP_QUERY) }
            }
            (0, Some(_)) if self.queries_role => {
                self.results = Some(RoleResults::default());
                Step::Continue { used, send: encode_packet(0, GALERA_QUERY) }
            }
            (0, Some(version)) => Step::End {
                send: encode_packet(0, COM_QUIT),
                finding: Finding::Up(format!("logged in, {version}")),
            },
            _ if self.logged_in => down("not a MySQL response"),
            _ => match self.authenticate(*kind, rest) {
                Ok(Some(response)) => respond(&response),
                Ok(None) => Step::Continue { used, send: Vec::new() },
                Err(message) => down(&message),
            },
        }
    }

    fn role_report(&self) -> Option<RoleReport> {
        self.report
    }
}

/// The fixed fields of `HandshakeResponse41`. On their own they form an `SSLRequest`.
fn login_prefix(capabilities: u32) -> Vec<u8> {
    [&capabilities.to_le_bytes()[..], &MAX_PACKET_SIZE.to_le_bytes(), &[CHARSET], &[0; 23]].concat()
}

/// `greeting` is the server's first packet without the protocol version.
fn server_version(greeting: &[u8]) -> String {
    shown(split_at_nul(greeting).map_or(greeting, |(version, _)| version))
}

/// Whether the server's greeting has the `CLIENT_SSL` capability flag.
fn offers_tls(greeting: &[u8]) -> bool {
    // The flags follow the version, a 4-byte connection ID, 8 bytes of challenge and a filler.
    let flags = split_at_nul(greeting).and_then(|(_, rest)| rest.get(13..)?.first_chunk::<2>());
    flags.is_some_and(|flags| u32::from(u16::from_le_bytes(*flags)) & CLIENT_SSL != 0)
}

/// The packet is larger than any valid response to this check.
struct TooLong;

/// The sequence number and payload of the first packet, once it is complete.
fn parse_packet(bytes: &[u8]) -> Result<Option<(u8, &[u8])>, TooLong> {
    let Some((header, rest)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize;
    if length > MAX_RESPONSE_SIZE {
        return Err(TooLong);
    }
    Ok(rest.get(..length).map(|payload| (header[3], payload)))
}

/// Prepends the MySQL packet header, which is a 3-byte little-endian length and `sequence_id`.
fn encode_packet(sequence_id: u8, body: &[u8]) -> Vec<u8> {
    let [a, b, c, _] = (body.len() as u32).to_le_bytes();
    [&[a, b, c, sequence_id], body].concat()
}

/// Classifies an error packet. `rest` is its payload after the 0xff marker.
fn classify_error(rest: &[u8]) -> Finding {
    let Some((code, text)) = rest.split_first_chunk::<2>() else {
        return Finding::Down("error packet without an error code".to_owned());
    };
    let code = u16::from_le_bytes(*code);
    // The SQLSTATE is absent until the server knows the client's capabilities.
    let text = text.strip_prefix(b"#").and_then(|text| text.get(5..)).unwrap_or(text);
    let text = format!("error {code}: {}", shown(text));
    if CONNECTION_LIMIT_ERRORS.contains(&code) {
        Finding::Full(text)
    } else if code == TLS_REQUIRED || requires_tls(&text) {
        // The server is running and would accept a client that uses TLS.
        Finding::Up(format!("requires TLS, {text}"))
    } else {
        Finding::Down(text)
    }
}
