//! Commands of an operator to the whole cluster, as the API accepts them and the client sends them.
//!
//! | path | body |
//! | --- | --- |
//! | `/api/v1/bans` | `{"client": "203.0.113.7", "for": "10m", "cut": true, "wide": false}` |
//! | `/api/v1/bans/lift` | `{"client": "203.0.113.7"}` |
//! | `/api/v1/backends/drain` | `{"backend": "10.0.0.7:8081", "rule": "web", "cut": true}` |
//! | `/api/v1/backends/undrain` | `{"backend": "10.0.0.7:8081", "rule": "web"}` |
//! | `/api/v1/backends/add` | `{"rule": "web", "backend": "10.0.0.9:8081", "weight": 2}` |
//! | `/api/v1/backends/remove` | `{"rule": "web", "backend": "10.0.0.9:8081"}` |
//! | `/api/v1/backends/weight` | `{"rule": "web", "backend": "10.0.0.9:8081", "weight": 3}` |
//! | `/api/v1/members/forget` | `{"node": "lb3"}` |
//!
//! Whatever names a backend may also name a route: `"route": "api"`, or `"api#2"` for its second
//! group. Clients leave the field out where they name none, for older nodes refuse it.
//!
//! `"keep_last": true` with `drain`, `remove` and `weight` has the node refuse what would leave a rule or a
//! route without a backend that can be used. Clients that do not know of it get what they order.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::base::text::steers;
use crate::base::{Endpoint, parse_duration};

/// Largest body accepted, bytes.
pub const MAX_BODY: usize = 4096;
/// Shortest prefixes (IPv4, IPv6) that are banned without `wide`: shorter ones are much of the
/// Internet.
const WIDE: (u8, u8) = (8, 16);
/// Longest ban with an end.
const MAX_BAN: Duration = Duration::from_secs(366 * 24 * 3600);
/// Largest weight, as in the configuration.
const MAX_WEIGHT: u32 = 65_535;

/// A valid command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Refuse new connections of a network.
    Ban {
        /// The network.
        client: IpNet,
        /// How long; `None`: until it is lifted.
        length: Option<Duration>,
        /// Whether live connections are closed as well.
        cut: bool,
    },
    /// Lift a ban.
    Unban {
        /// The network.
        client: IpNet,
    },
    /// Take a backend out for new connections.
    Drain {
        /// The backend.
        selector: BackendSelector,
        /// Whether the last one that can be used is left in.
        keep_last: bool,
        /// Whether live connections are closed as well.
        cut: bool,
    },
    /// Use a drained backend again.
    Undrain(BackendSelector),
    /// Add a backend.
    Add {
        /// The backend.
        selector: BackendSelector,
        /// Its weight; `None`: the default.
        weight: Option<u32>,
    },
    /// Remove a backend.
    Remove {
        /// The backend.
        selector: BackendSelector,
        /// Whether the last one that can be used stays.
        keep_last: bool,
    },
    /// Change a backend's weight.
    SetWeight {
        /// The backend.
        selector: BackendSelector,
        /// Its weight.
        weight: u32,
        /// Whether the last one that can be used keeps some.
        keep_last: bool,
    },
    /// Stop expecting a node that is gone.
    Forget {
        /// Its name, gossip address or node ID.
        node: String,
    },
}

/// A backend, and its rule and route where several have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendSelector {
    /// `None`: the only rule, or every rule that has the backend.
    pub rule: Option<String>,
    /// `None`: the rule and all its routes, or for a new backend the rule alone. Empty: the rule's
    /// own backends. `api#2` is the second group of `api`.
    pub route: Option<String>,
    /// As configured, or one of the addresses that it resolves to.
    pub backend: Endpoint,
}

/// The kind of command that a path accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommandKind {
    /// `POST /api/v1/bans`.
    Ban,
    /// `POST /api/v1/bans/lift`.
    Unban,
    /// `POST /api/v1/backends/drain`.
    Drain,
    /// `POST /api/v1/backends/undrain`.
    Undrain,
    /// `POST /api/v1/backends/add`.
    Add,
    /// `POST /api/v1/backends/remove`.
    Remove,
    /// `POST /api/v1/backends/weight`.
    SetWeight,
    /// `POST /api/v1/members/forget`.
    Forget,
}

/// Why a command was not carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// It is invalid in itself.
    Invalid(String),
    /// Its backend, rule or ban does not exist.
    NotFound(String),
    /// It conflicts with the present state.
    Conflict(String),
    /// It would take the last usable backend from these rules and routes, and was to keep it.
    LastUsable(Vec<String>),
}

impl CommandError {
    /// What is wrong, and how to correct it.
    pub fn text(&self) -> Cow<'_, str> {
        match self {
            CommandError::Invalid(text)
            | CommandError::NotFound(text)
            | CommandError::Conflict(text) => text.into(),
            CommandError::LastUsable(of) => {
                let remedy = "leave `keep_last` out if that is meant";
                format!("it is the last usable backend of {}; {remedy}", of.join(", ")).into()
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BanBody {
    client: String,
    #[serde(rename = "for")]
    length: Option<String>,
    #[serde(default)]
    cut: bool,
    #[serde(default)]
    wide: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UnbanBody {
    client: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BackendBody {
    backend: String,
    rule: Option<String>,
    route: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct DrainBody {
    backend: String,
    rule: Option<String>,
    route: Option<String>,
    #[serde(default)]
    keep_last: bool,
    #[serde(default)]
    cut: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RemoveBody {
    backend: String,
    rule: Option<String>,
    route: Option<String>,
    #[serde(default)]
    keep_last: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AddBody {
    backend: String,
    rule: Option<String>,
    route: Option<String>,
    weight: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WeightBody {
    backend: String,
    rule: Option<String>,
    route: Option<String>,
    weight: Option<u32>,
    #[serde(default)]
    keep_last: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForgetBody {
    node: String,
}

impl CommandKind {
    /// The path that it is sent to.
    pub fn path(self) -> &'static str {
        match self {
            CommandKind::Ban => "/api/v1/bans",
            CommandKind::Unban => "/api/v1/bans/lift",
            CommandKind::Drain => "/api/v1/backends/drain",
            CommandKind::Undrain => "/api/v1/backends/undrain",
            CommandKind::Add => "/api/v1/backends/add",
            CommandKind::Remove => "/api/v1/backends/remove",
            CommandKind::SetWeight => "/api/v1/backends/weight",
            CommandKind::Forget => "/api/v1/members/forget",
        }
    }

    /// Parses the command in `body`.
    ///
    /// # Errors
    /// What is wrong with it, in words.
    pub fn read(self, body: &[u8]) -> Result<Command, CommandError> {
        match self {
            CommandKind::Ban => {
                let body: BanBody = parse(body)?;
                let client = parse_client(&body.client)?;
                if too_wide(&client) && !body.wide {
                    return Err(CommandError::Invalid(format!(
                        "{client} is a large part of all addresses: if you mean it, say so with `--wide` \
                         (API: \"wide\": true)"
                    )));
                }
                let length = body.length.as_deref().map(parse_length).transpose()?;
                Ok(Command::Ban { client, length, cut: body.cut })
            }
            CommandKind::Unban => {
                let body: UnbanBody = parse(body)?;
                Ok(Command::Unban { client: parse_client(&body.client)? })
            }
            CommandKind::Drain => {
                let DrainBody { backend, rule, route, keep_last, cut } = parse(body)?;
                let selector = selector(BackendBody { backend, rule, route })?;
                Ok(Command::Drain { selector, keep_last, cut })
            }
            CommandKind::Forget => Ok(Command::Forget { node: parse::<ForgetBody>(body)?.node }),
            CommandKind::Undrain => Ok(Command::Undrain(selector(parse(body)?)?)),
            CommandKind::Remove => {
                let RemoveBody { backend, rule, route, keep_last } = parse(body)?;
                let selector = selector(BackendBody { backend, rule, route })?;
                Ok(Command::Remove { selector, keep_last })
            }
            CommandKind::Add => {
                let AddBody { backend, rule, route, weight } = parse(body)?;
                let weight = weight.map(parse_weight).transpose()?;
                let selector = selector(BackendBody { backend, rule, route })?;
                Ok(Command::Add { selector, weight })
            }
            CommandKind::SetWeight => {
                let WeightBody { backend, rule, route, weight, keep_last } = parse(body)?;
                let missing = || CommandError::Invalid("`weight` is missing".to_owned());
                let weight = parse_weight(weight.ok_or_else(missing)?)?;
                let selector = selector(BackendBody { backend, rule, route })?;
                Ok(Command::SetWeight { selector, weight, keep_last })
            }
        }
    }
}

pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, CommandError> {
    serde_json::from_slice(body).map_err(|error| {
        CommandError::Invalid(format!("the body is not what this path takes: {error}"))
    })
}

/// An address or a network, as people write it.
pub(super) fn parse_client(text: &str) -> Result<IpNet, CommandError> {
    let network = match text.parse::<IpAddr>() {
        Ok(ip) => Ok(IpNet::from(ip.to_canonical())),
        Err(_) => text.parse::<IpNet>().map(|network| unmap(network.trunc())),
    };
    network.map_err(|_| {
        // As the access log and `connections` show it.
        if let Ok(address) = text.parse::<SocketAddr>() {
            let ip = address.ip().to_canonical();
            let what = format!("`{address}` is one connection of a client; write `{ip}`");
            return CommandError::Invalid(what);
        }
        let what = "is neither an address nor a network; write `203.0.113.7`, `203.0.113.0/24` or `2001:db8::/32`";
        CommandError::Invalid(format!("`{}` {what}", printable(text)))
    })
}

/// A network of IPv4-mapped addresses is the IPv4 network.
fn unmap(network: IpNet) -> IpNet {
    let length = network.prefix_len().checked_sub(96);
    match (network.addr().to_canonical(), length) {
        (IpAddr::V4(ip), Some(length)) if matches!(network, IpNet::V6(_)) => {
            IpNet::new(ip.into(), length).unwrap_or(network)
        }
        _ => network,
    }
}

fn too_wide(network: &IpNet) -> bool {
    match network {
        IpNet::V4(net) => net.prefix_len() < WIDE.0,
        IpNet::V6(net) => net.prefix_len() < WIDE.1,
    }
}

fn parse_length(text: &str) -> Result<Duration, CommandError> {
    let wrong = |what: &str, remedy: &str| {
        let text = printable(text);
        CommandError::Invalid(format!(
            "`{text}` {what}; {remedy}, or leave `--for` out for a ban without end"
        ))
    };
    let length = parse_duration(text).map_err(|e| wrong(&e.to_string(), &e.remedy()))?;
    if length < Duration::from_secs(1) {
        return Err(wrong("is shorter than a second", "write more"));
    }
    if length > MAX_BAN {
        return Err(wrong("is longer than a year", "write less"));
    }
    Ok(length)
}

fn selector(body: BackendBody) -> Result<BackendSelector, CommandError> {
    let backend: Endpoint =
        body.backend.parse().map_err(|error| CommandError::Invalid(format!("{error}")))?;
    if backend.port == 0 {
        return Err(CommandError::Invalid(format!("`{backend}` has port 0, where nobody listens")));
    }
    Ok(BackendSelector { rule: body.rule, route: body.route, backend })
}

fn parse_weight(weight: u32) -> Result<u32, CommandError> {
    let too_large = || CommandError::Invalid(format!("a weight is from 0 to {MAX_WEIGHT}"));
    (weight <= MAX_WEIGHT).then_some(weight).ok_or_else(too_large)
}

/// Text from the network for a message, truncated and without control characters.
pub(super) fn printable(text: &str) -> String {
    text.chars().filter(|c| !steers(*c)).take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ban(body: &str) -> Result<Command, CommandError> {
        CommandKind::Ban.read(body.as_bytes())
    }

    #[test]
    fn a_client_is_an_address_or_a_network() {
        for (written, meant) in [
            ("203.0.113.7", "203.0.113.7/32"),
            ("203.0.113.7/24", "203.0.113.0/24"),
            ("::ffff:203.0.113.7", "203.0.113.7/32"),
            ("2001:db8::1", "2001:db8::1/128"),
            ("::ffff:10.1.0.0/112", "10.1.0.0/16"),
            ("10.0.0.0/8", "10.0.0.0/8"),
        ] {
            let read = ban(&format!(r#"{{"client": "{written}"}}"#)).unwrap();
            let client = meant.parse().unwrap();
            assert_eq!(read, Command::Ban { client, length: None, cut: false }, "{written}");
        }
        for (logged, meant) in
            [("10.0.0.1:80", "`10.0.0.1`"), ("[2001:db8::1]:80", "`2001:db8::1`")]
        {
            let refused = ban(&format!(r#"{{"client": "{logged}"}}"#)).unwrap_err();
            assert!(refused.text().ends_with(&format!("write {meant}")), "{refused:?}");
        }
        for wrong in ["", "localhost", "10.0.0", "10.0.0.0/33", "*"] {
            let refused = ban(&format!(r#"{{"client": "{wrong}"}}"#)).unwrap_err();
            assert!(refused.text().contains("neither an address nor a network"), "{refused:?}");
        }
    }

    #[test]
    fn a_very_wide_ban_must_be_asked_for() {
        for wide in ["0.0.0.0/0", "::/0", "128.0.0.0/7", "2000::/3", "::ffff:0:0/96"] {
            let refused = ban(&format!(r#"{{"client": "{wide}"}}"#)).unwrap_err();
            assert!(refused.text().contains("--wide"), "{refused:?}");
            ban(&format!(r#"{{"client": "{wide}", "wide": true}}"#)).unwrap();
        }
    }

    #[test]
    fn a_length_is_written_as_people_write_it_and_is_bounded() {
        let length =
            |text: &str| match ban(&format!(r#"{{"client": "10.0.0.1", "for": "{text}"}}"#)) {
                Ok(Command::Ban { length, .. }) => length,
                _ => None,
            };
        assert_eq!(length("10m"), Some(Duration::from_secs(600)));
        assert_eq!(length("1h 30m"), Some(Duration::from_secs(5400)));
        for wrong in ["", "10", "soon", "0s", "10ms", "2y", "-1m"] {
            assert_eq!(length(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_body_that_a_path_does_not_accept_is_refused_with_its_reason() {
        let refused = ban(r#"{"client": "10.0.0.1", "fro": "10m"}"#).unwrap_err();
        assert!(refused.text().contains("unknown field `fro`"), "{refused:?}");
        for body in [&b""[..], b"{", b"[]", b"\xff", b"{\"client\": 1}"] {
            assert!(
                matches!(CommandKind::Ban.read(body), Err(CommandError::Invalid(_))),
                "{body:?}"
            );
        }
        let weigh = |body: &str| CommandKind::SetWeight.read(body.as_bytes()).unwrap_err();
        assert!(weigh(r#"{"backend": "a:1"}"#).text().contains("`weight` is missing"));
        assert!(weigh(r#"{"backend": "a:1", "weight": 70000}"#).text().contains("65535"));
        assert!(weigh(r#"{"backend": "a", "weight": 1}"#).text().contains("no port"));
        assert!(weigh(r#"{"backend": "a:0", "weight": 1}"#).text().contains("port 0"));
    }

    #[test]
    fn a_route_may_be_named_and_need_not_be() {
        let selector = |kind: CommandKind, route: &str| {
            let body = format!(r#"{{"backend": "a:1", "weight": 1{route}}}"#);
            match kind.read(body.as_bytes()).unwrap() {
                Command::Add { selector, .. } | Command::SetWeight { selector, .. } => selector,
                other => panic!("{other:?}"),
            }
        };
        for kind in [CommandKind::Add, CommandKind::SetWeight] {
            assert_eq!(selector(kind, r#", "route": "api#2""#).route.as_deref(), Some("api#2"));
            assert_eq!(selector(kind, "").route, None);
        }
    }
}
