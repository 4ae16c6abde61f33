//! MySQL and MariaDB: the server's greeting, a login without a password, a statement that does nothing,
//! COM_QUIT. A node of a Galera cluster that is not ready lets everybody in, and refuses every statement.
//!
//! A connection that ends before the login counts as an error of this host, and after
//! `max_connect_errors` of them the server refuses the host, clients of ours included. A login that
//! succeeds sets the count back.
//!
//! A server that requires TLS rejects the plaintext login. The check then reconnects, sends
//! [`MysqlTlsRequest`] and logs in over TLS.
//!
//! The packets: <https://dev.mysql.com/doc/dev/mysql-server/latest/PAGE_PROTOCOL.html>.

use super::{Dialogue, Finding, Step, demands_tls, shown, until_zero};

/// `CLIENT_LONG_PASSWORD`, `CLIENT_PROTOCOL_41`, `CLIENT_SECURE_CONNECTION`, `CLIENT_PLUGIN_AUTH`.
const CAPABILITIES: u32 = 0x0000_0001 | 0x0000_0200 | 0x0000_8000 | 0x0008_0000;
/// The capability flag for TLS.
const CLIENT_SSL: u32 = 0x0000_0800;
/// Longest packet that this side takes.
const MOST_PACKET: u32 = 1 << 24;
/// Longest packet that is read.
const MOST_ANSWER: usize = 16 * 1024;
/// utf8mb3, which every version has.
const CHARSET: u8 = 33;
/// `COM_QUERY`. Needs no rights, and has no result but that it was done.
const NOTHING: &[u8] = b"\x03DO 1";
const COM_QUIT: &[u8] = b"\x01";
/// The server, or this user, has as many connections as may be.
const TOO_MANY: [u16; 3] = [1040, 1203, 1226];
/// `ER_SECURE_TRANSPORT_REQUIRED`.
const TLS_REQUIRED: u16 = 3159;
/// `ER_ACCESS_DENIED_ERROR`. This is also the reply to a plaintext login for an account with
/// `REQUIRE SSL`, and MariaDB 10's reply under `require_secure_transport`.
const ACCESS_DENIED: u16 = 1045;

/// The exchange that precedes a TLS handshake. It ends with the `SSLRequest` packet to send and
/// `Up` with the server version, or with the reason why the server does not accept the connection.
pub(crate) struct MysqlTlsRequest;

impl Dialogue for MysqlTlsRequest {
    fn opening(&self) -> Vec<u8> {
        Vec::new()
    }

    fn read(&mut self, received: &[u8]) -> Step {
        match packet(received) {
            Ok(None) => Step::MORE,
            Ok(Some((_, [0xff, error @ ..]))) => Step::end(judge_error(error)),
            Ok(Some((_, [10, greeting @ ..]))) if offers_tls(greeting) => Step::End {
                send: framed(1, &login_prefix(CAPABILITIES | CLIENT_SSL)),
                finding: Finding::Up(server_version(greeting)),
            },
            _ => Step::end(Finding::Down("the server does not offer TLS".to_owned())),
        }
    }
}

pub(crate) struct MysqlLogin {
    user: String,
    /// The server's version, by its greeting.
    version: Option<String>,
    switched: bool,
    logged_in: bool,
    /// The greeting was read before a TLS handshake, so the client speaks first.
    is_encrypted: bool,
    offers_tls: bool,
    /// The server rejected the login in a way that TLS may fix.
    may_require_tls: bool,
}

impl MysqlLogin {
    pub(crate) fn new(user: &str) -> Self {
        MysqlLogin {
            user: user.to_owned(),
            version: None,
            switched: false,
            logged_in: false,
            is_encrypted: false,
            offers_tls: false,
            may_require_tls: false,
        }
    }

    /// The login that follows [`MysqlTlsRequest`] and the TLS handshake.
    pub(crate) fn over_tls(user: &str, version: String) -> Self {
        MysqlLogin { version: Some(version), is_encrypted: true, ..MysqlLogin::new(user) }
    }

    /// Whether the login was rejected and is worth repeating over TLS.
    pub(crate) fn should_retry_with_tls(&self) -> bool {
        self.offers_tls && self.may_require_tls
    }

    /// `HandshakeResponse41` with an empty answer to the server's challenge.
    fn login(&self) -> Vec<u8> {
        let mut out = login_prefix(CAPABILITIES | if self.is_encrypted { CLIENT_SSL } else { 0 });
        out.extend(self.user.bytes().chain([0]));
        out.push(0);
        out.extend(b"mysql_native_password\0");
        out
    }
}

impl Dialogue for MysqlLogin {
    fn opening(&self) -> Vec<u8> {
        if self.is_encrypted { framed(2, &self.login()) } else { Vec::new() }
    }

    fn read(&mut self, received: &[u8]) -> Step {
        let down = |text: &str| Step::end(Finding::Down(text.to_owned()));
        let (number, payload) = match packet(received) {
            Ok(Some(packet)) => packet,
            Ok(None) => return Step::MORE,
            Err(TooLong) => return down("not a MySQL response"),
        };
        let used = 4 + payload.len();
        let answer =
            |content: &[u8]| Step::Continue { used, send: framed(number.wrapping_add(1), content) };
        let Some((kind, rest)) = payload.split_first() else {
            return down("not a MySQL response");
        };
        match (kind, &self.version) {
            (0xff, _) => {
                let finding = judge_error(rest);
                self.may_require_tls = matches!(finding, Finding::Up(_))
                    || (!self.logged_in && rest.starts_with(&ACCESS_DENIED.to_le_bytes()));
                Step::end(finding)
            }
            (10, None) => {
                self.version = Some(server_version(rest));
                self.offers_tls = offers_tls(rest);
                answer(&self.login())
            }
            (_, None) => down("not a MySQL response"),
            // Each command begins to count anew.
            (0, Some(_)) if !std::mem::replace(&mut self.logged_in, true) => {
                Step::Continue { used, send: framed(0, NOTHING) }
            }
            (0, Some(version)) => Step::End {
                send: framed(0, COM_QUIT),
                finding: Finding::Up(format!("logged in, {version}")),
            },
            // The user has another way to log in, which takes an empty answer as well.
            (0xfe, _) if !std::mem::replace(&mut self.switched, true) => answer(&[]),
            _ if self.logged_in => down("not a MySQL response"),
            _ => Step::end(Finding::Down(format!(
                "`{}` cannot log in without a password: use an account with no password and no privileges for the check",
                self.user
            ))),
        }
    }
}

/// The fixed fields of `HandshakeResponse41`. On their own they form an `SSLRequest`.
fn login_prefix(capabilities: u32) -> Vec<u8> {
    [&capabilities.to_le_bytes()[..], &MOST_PACKET.to_le_bytes(), &[CHARSET], &[0; 23]].concat()
}

/// `greeting` is the server's first packet without the protocol version.
fn server_version(greeting: &[u8]) -> String {
    shown(until_zero(greeting).map_or(greeting, |(version, _)| version))
}

fn offers_tls(greeting: &[u8]) -> bool {
    // The flags follow the version, a 4-byte connection ID, 8 bytes of challenge and a filler.
    let flags = until_zero(greeting).and_then(|(_, rest)| rest.get(13..)?.first_chunk::<2>());
    flags.is_some_and(|flags| u32::from(u16::from_le_bytes(*flags)) & CLIENT_SSL != 0)
}

/// No answer to what is asked here is so long.
struct TooLong;

/// The first packet, when all of it has come: its number and its content.
fn packet(bytes: &[u8]) -> Result<Option<(u8, &[u8])>, TooLong> {
    let Some((head, rest)) = bytes.split_first_chunk::<4>() else { return Ok(None) };
    let length = u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize;
    if length > MOST_ANSWER {
        return Err(TooLong);
    }
    Ok(rest.get(..length).map(|payload| (head[3], payload)))
}

fn framed(number: u8, content: &[u8]) -> Vec<u8> {
    let [a, b, c, _] = (content.len() as u32).to_le_bytes();
    [&[a, b, c, number], content].concat()
}

/// What an error means; `rest` is its packet without the first byte.
fn judge_error(rest: &[u8]) -> Finding {
    let Some((code, text)) = rest.split_first_chunk::<2>() else {
        return Finding::Down("error packet without an error code".to_owned());
    };
    let code = u16::from_le_bytes(*code);
    // The state is missing as long as the server does not know what its client speaks.
    let text = text.strip_prefix(b"#").and_then(|text| text.get(5..)).unwrap_or(text);
    let text = format!("error {code}: {}", shown(text));
    if TOO_MANY.contains(&code) {
        Finding::Full(text)
    } else if code == TLS_REQUIRED || demands_tls(&text) {
        // The server is running and would accept a client that uses TLS.
        Finding::Up(format!("requires TLS, {text}"))
    } else {
        Finding::Down(text)
    }
}
