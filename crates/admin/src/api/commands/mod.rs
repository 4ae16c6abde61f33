//! Cluster-wide operator commands and their validation.

pub(crate) mod bodies;

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bodies::{
    AddBody, BackendBody, BanBody, DeleteCertificateBody, DrainBody, ForgetBody, RemoveBody,
    RenewBody, UnbanBody, WeightBody,
};
use ipnet::IpNet;
use serde::de::DeserializeOwned;
use tidegate_base::common::text::phrases::list;
use tidegate_base::common::text::steers;
use tidegate_base::common::{Endpoint, parse_duration};

/// Maximum size of a request body, in bytes.
pub const MAX_BODY_BYTES: usize = 4096;
/// The shortest IPv4 and IPv6 prefixes that can be banned without `wide`.
const MIN_PREFIX_LEN: (u8, u8) = (8, 16);
/// Maximum duration of a temporary ban.
const MAX_BAN_DURATION: Duration = Duration::from_secs(366 * 24 * 3600);
/// Largest weight, as in the configuration.
const MAX_WEIGHT: u32 = 65_535;

/// A valid command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Reject new connections from a network.
    Ban {
        /// The network.
        client: IpNet,
        /// The duration; `None` for a permanent ban.
        duration: Option<Duration>,
        /// Whether to also close open connections.
        close_connections: bool,
    },
    /// Lift a ban.
    Unban {
        /// The network.
        client: IpNet,
    },
    /// Stop sending new connections to a backend.
    Drain {
        /// The backend.
        selector: BackendSelector<BackendId>,
        /// Whether to reject the command if this is the last usable backend.
        keep_last: bool,
        /// Whether to also close open connections.
        close_connections: bool,
    },
    /// Use a drained backend again.
    Undrain(BackendSelector<BackendId>),
    /// Add a backend.
    Add {
        /// The backend.
        selector: BackendSelector<BackendId>,
        /// The weight; `None` for the default.
        weight: Option<u32>,
    },
    /// Remove a backend.
    Remove {
        /// The backend.
        selector: BackendSelector<BackendId>,
        /// Whether to reject the command if this is the last usable backend.
        keep_last: bool,
    },
    /// Change a backend's weight.
    SetWeight {
        /// The backend.
        selector: BackendSelector<BackendId>,
        /// The new weight.
        weight: u32,
        /// Whether to reject the command if this is the last usable backend.
        keep_last: bool,
    },
    /// Order an ACME certificate now.
    Renew {
        /// The name, in the form that the plan uses.
        name: String,
    },
    /// Delete an on-demand name and its certificate.
    DeleteCertificate {
        /// The name.
        name: String,
    },
    /// Delete the fallback certificate for a name on all nodes.
    DeleteFallback {
        /// The name.
        name: String,
    },
    /// Stop expecting a node that is gone.
    Forget {
        /// The node's name, gossip address or ID.
        node: String,
    },
}

/// Selects a backend, optionally within one rule, route or upstream. Requests have a [`BackendId`],
/// which the node resolves to an [`Endpoint`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackendSelector<B = Endpoint> {
    /// `None` selects the only rule, or every rule that has the backend.
    pub rule: Option<String>,
    /// `None` selects the rule and all its routes, or only the rule when adding a backend. An empty
    /// name selects the rule's own backends, and `api#2` the second group of `api`.
    pub route: Option<String>,
    /// A named upstream. If it is set, `rule` and `route` are not.
    pub upstream: Option<String>,
    /// The backend.
    pub backend: B,
}

/// A backend as an operator refers to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendId {
    /// The configured address or hostname, or one of the hostname's addresses.
    Address(Endpoint),
    /// The backend's `name` in the configuration.
    Name(String),
}

impl BackendSelector<BackendId> {
    /// Parses a request body that only selects a backend.
    pub(crate) fn from_body(body: &[u8]) -> Result<Self, CommandError> {
        parse_selector(parse_body(body)?)
    }
}

impl BackendId {
    /// Parses a name or an address. A name starts with a letter, and every address has a colon.
    ///
    /// # Errors
    /// The text is neither.
    pub fn parse(text: &str) -> Result<BackendId, CommandError> {
        if text.starts_with(|c: char| c.is_ascii_alphabetic()) && !text.contains(':') {
            return Ok(BackendId::Name(text.to_owned()));
        }
        Endpoint::parse_backend(text).map(BackendId::Address).map_err(CommandError::Invalid)
    }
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
    /// `POST /api/v1/certificates/renew`.
    Renew,
    /// `POST /api/v1/certificates/delete`.
    DeleteCertificate,
}

/// The reason for rejecting a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandError {
    /// The request is malformed.
    Invalid(String),
    /// The token's role grants the operation, but not with these arguments.
    Forbidden(String),
    /// The backend, rule or ban does not exist.
    NotFound(String),
    /// The command conflicts with the current state.
    Conflict(String),
    /// The node cannot produce a response.
    Unavailable(String),
    /// `keep_last` is set, and these rules and routes would lose their last usable backend.
    LastUsableBackend(Vec<String>),
}

impl CommandError {
    /// The error message, with a hint.
    pub fn message(&self) -> Cow<'_, str> {
        match self {
            CommandError::Invalid(text)
            | CommandError::Forbidden(text)
            | CommandError::NotFound(text)
            | CommandError::Unavailable(text)
            | CommandError::Conflict(text) => text.into(),
            CommandError::LastUsableBackend(pools) => {
                let hint = "omit `keep_last` to proceed anyway";
                format!("it is the last usable backend of {}; {hint}", list(pools)).into()
            }
        }
    }
}

impl CommandKind {
    /// Parses the command in `body`.
    ///
    /// # Errors
    /// The body is invalid.
    pub fn parse_command(self, body: &[u8]) -> Result<Command, CommandError> {
        match self {
            CommandKind::Ban => {
                let body: BanBody = parse_body(body)?;
                let client = parse_client(&body.client)?;
                if is_too_wide(&client) && !body.wide {
                    return Err(CommandError::Invalid(format!(
                        "{client} covers a large part of the address space: confirm with `--wide` \
                         (API: \"wide\": true)"
                    )));
                }
                let duration = body.length.as_deref().map(parse_ban_duration).transpose()?;
                Ok(Command::Ban { client, duration, close_connections: body.cut })
            }
            CommandKind::Unban => {
                let body: UnbanBody = parse_body(body)?;
                Ok(Command::Unban { client: parse_client(&body.client)? })
            }
            CommandKind::Drain => {
                let DrainBody { backend, rule, route, upstream, keep_last, cut } =
                    parse_body(body)?;
                let selector = parse_selector(BackendBody { backend, rule, route, upstream })?;
                Ok(Command::Drain { selector, keep_last, close_connections: cut })
            }
            CommandKind::Renew => Ok(Command::Renew { name: parse_certificate_name(body)? }),
            CommandKind::DeleteCertificate => {
                let body: DeleteCertificateBody = parse_body(body)?;
                let name = normalize_certificate_name(&body.name);
                if body.fallback {
                    Ok(Command::DeleteFallback { name })
                } else {
                    Ok(Command::DeleteCertificate { name })
                }
            }
            CommandKind::Forget => {
                Ok(Command::Forget { node: parse_body::<ForgetBody>(body)?.node })
            }
            CommandKind::Undrain => Ok(Command::Undrain(BackendSelector::from_body(body)?)),
            CommandKind::Remove => {
                let RemoveBody { backend, rule, route, upstream, keep_last } = parse_body(body)?;
                let selector = parse_selector(BackendBody { backend, rule, route, upstream })?;
                Ok(Command::Remove { selector, keep_last })
            }
            CommandKind::Add => {
                let AddBody { backend, rule, route, upstream, weight } = parse_body(body)?;
                let weight = weight.map(parse_weight).transpose()?;
                let selector = parse_selector(BackendBody { backend, rule, route, upstream })?;
                Ok(Command::Add { selector, weight })
            }
            CommandKind::SetWeight => {
                let WeightBody { backend, rule, route, upstream, weight, keep_last } =
                    parse_body(body)?;
                let missing = || CommandError::Invalid("`weight` is missing".to_owned());
                let weight = parse_weight(weight.ok_or_else(missing)?)?;
                let selector = parse_selector(BackendBody { backend, rule, route, upstream })?;
                Ok(Command::SetWeight { selector, weight, keep_last })
            }
        }
    }
}

pub(crate) fn parse_body<T: DeserializeOwned>(body: &[u8]) -> Result<T, CommandError> {
    serde_json::from_slice(body)
        .map_err(|error| CommandError::Invalid(format!("invalid request body: {error}")))
}

/// Reads the certificate name from a request body, and normalizes it: a DNS name becomes lowercase
/// without a trailing dot, and an IP address gets its standard spelling.
pub(crate) fn parse_certificate_name(body: &[u8]) -> Result<String, CommandError> {
    Ok(normalize_certificate_name(&parse_body::<RenewBody>(body)?.name))
}

pub(crate) fn normalize_certificate_name(name: &str) -> String {
    // Names often come from a file through `xargs`, which keeps a byte order mark and CRs.
    let name = name.trim_start_matches('\u{feff}').trim().trim_end_matches('.');
    name.parse::<IpAddr>().map_or_else(|_| name.to_ascii_lowercase(), |address| address.to_string())
}

/// Parses an IP address or a network in CIDR notation.
pub(super) fn parse_client(text: &str) -> Result<IpNet, CommandError> {
    let network = match text.parse::<IpAddr>() {
        Ok(ip) => Ok(IpNet::from(ip.to_canonical())),
        Err(_) => text.parse::<IpNet>().map(|network| to_canonical_network(network.trunc())),
    };
    network.map_err(|_| {
        // The access log and `connections` show clients with a port, so users may paste one.
        if let Ok(address) = text.parse::<SocketAddr>() {
            let ip = address.ip().to_canonical();
            let message = format!("`{address}` includes a port; use `{ip}`");
            return CommandError::Invalid(message);
        }
        let problem = "is neither an address nor a network; use a value such as `203.0.113.7`, `203.0.113.0/24` or `2001:db8::/32`";
        CommandError::Invalid(format!("`{}` {problem}", sanitize(text)))
    })
}

/// Converts a network of IPv4-mapped addresses to the IPv4 network.
fn to_canonical_network(network: IpNet) -> IpNet {
    // The first 96 bits of a mapped address are the fixed prefix `::ffff:0:0`.
    let prefix_len = network.prefix_len().checked_sub(96);
    match (network.addr().to_canonical(), prefix_len) {
        (IpAddr::V4(ip), Some(prefix_len)) if matches!(network, IpNet::V6(_)) => {
            IpNet::new(ip.into(), prefix_len).unwrap_or(network)
        }
        _ => network,
    }
}

/// Whether banning `network` needs confirmation: it is larger than an IPv4 /8 or an IPv6 /16.
fn is_too_wide(network: &IpNet) -> bool {
    match network {
        IpNet::V4(net) => net.prefix_len() < MIN_PREFIX_LEN.0,
        IpNet::V6(net) => net.prefix_len() < MIN_PREFIX_LEN.1,
    }
}

fn parse_ban_duration(text: &str) -> Result<Duration, CommandError> {
    let invalid_duration = |problem: &str, hint: &str| {
        let text = sanitize(text);
        CommandError::Invalid(format!(
            "`{text}` {problem}; {hint}, or omit `--for` for a permanent ban"
        ))
    };
    let duration =
        parse_duration(text).map_err(|e| invalid_duration(&e.to_string(), &e.remedy()))?;
    if duration < Duration::from_secs(1) {
        return Err(invalid_duration("is shorter than a second", "use at least 1s"));
    }
    if duration > MAX_BAN_DURATION {
        return Err(invalid_duration("is longer than a year", "use at most 366d"));
    }
    Ok(duration)
}

/// Validates the fields that select a backend. They can restrict the selection either to an
/// upstream, or to a rule and route. This does not check that the names exist.
fn parse_selector(body: BackendBody) -> Result<BackendSelector<BackendId>, CommandError> {
    if body.upstream.is_some() && (body.rule.is_some() || body.route.is_some()) {
        let problem =
            "`upstream` applies to every rule and route that uses it; omit `rule` and `route`";
        return Err(CommandError::Invalid(problem.to_owned()));
    }
    let backend = BackendId::parse(&body.backend)?;
    // Some kinds of backend, such as a Unix socket, have no port to validate.
    if let BackendId::Address(backend) = &backend
        && backend.port == 0
        && backend.has_port()
    {
        return Err(CommandError::Invalid(format!(
            "`{backend}` has port 0; specify the backend's port"
        )));
    }
    Ok(BackendSelector { rule: body.rule, route: body.route, upstream: body.upstream, backend })
}

fn parse_weight(weight: u32) -> Result<u32, CommandError> {
    let too_large = || CommandError::Invalid(format!("the weight must be from 0 to {MAX_WEIGHT}"));
    (weight <= MAX_WEIGHT).then_some(weight).ok_or_else(too_large)
}

/// Truncates untrusted text and removes control characters, for use in a message.
pub fn sanitize(text: &str) -> String {
    text.chars().filter(|c| !steers(*c)).take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_ban(body: &str) -> Result<Command, CommandError> {
        CommandKind::Ban.parse_command(body.as_bytes())
    }

    #[test]
    fn parses_client_as_address_or_network() {
        for (input, expected) in [
            ("203.0.113.7", "203.0.113.7/32"),
            ("203.0.113.7/24", "203.0.113.0/24"),
            ("::ffff:203.0.113.7", "203.0.113.7/32"),
            ("2001:db8::1", "2001:db8::1/128"),
            ("::ffff:10.1.0.0/112", "10.1.0.0/16"),
            ("10.0.0.0/8", "10.0.0.0/8"),
        ] {
            let command = parse_ban(&format!(r#"{{"client": "{input}"}}"#)).unwrap();
            let client = expected.parse().unwrap();
            assert_eq!(
                command,
                Command::Ban { client, duration: None, close_connections: false },
                "{input}"
            );
        }
        for (with_port, expected) in
            [("10.0.0.1:80", "`10.0.0.1`"), ("[2001:db8::1]:80", "`2001:db8::1`")]
        {
            let error = parse_ban(&format!(r#"{{"client": "{with_port}"}}"#)).unwrap_err();
            assert!(error.message().ends_with(&format!("use {expected}")), "{error:?}");
        }
        for invalid in ["", "localhost", "10.0.0", "10.0.0.0/33", "*"] {
            let error = parse_ban(&format!(r#"{{"client": "{invalid}"}}"#)).unwrap_err();
            assert!(error.message().contains("neither an address nor a network"), "{error:?}");
        }
    }

    #[test]
    fn wide_ban_requires_confirmation() {
        for wide in ["0.0.0.0/0", "::/0", "128.0.0.0/7", "2000::/3", "::ffff:0:0/96"] {
            let error = parse_ban(&format!(r#"{{"client": "{wide}"}}"#)).unwrap_err();
            assert!(error.message().contains("--wide"), "{error:?}");
            parse_ban(&format!(r#"{{"client": "{wide}", "wide": true}}"#)).unwrap();
        }
    }

    #[test]
    fn ban_durations_are_parsed_and_bounded() {
        let ban_duration = |text: &str| match parse_ban(&format!(
            r#"{{"client": "10.0.0.1", "for": "{text}"}}"#
        )) {
            Ok(Command::Ban { duration, .. }) => duration,
            _ => None,
        };
        assert_eq!(ban_duration("10m"), Some(Duration::from_secs(600)));
        assert_eq!(ban_duration("1h 30m"), Some(Duration::from_secs(5400)));
        for invalid in ["", "10", "soon", "0s", "10ms", "2y", "-1m"] {
            assert_eq!(ban_duration(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn rejects_invalid_body_with_reason() {
        let error = parse_ban(r#"{"client": "10.0.0.1", "fro": "10m"}"#).unwrap_err();
        assert!(error.message().contains("unknown field `fro`"), "{error:?}");
        for body in [&b""[..], b"{", b"[]", b"\xff", b"{\"client\": 1}"] {
            assert!(
                matches!(CommandKind::Ban.parse_command(body), Err(CommandError::Invalid(_))),
                "{body:?}"
            );
        }
        let weight_error =
            |body: &str| CommandKind::SetWeight.parse_command(body.as_bytes()).unwrap_err();
        assert!(weight_error(r#"{"backend": "a:1"}"#).message().contains("`weight` is missing"));
        assert!(weight_error(r#"{"backend": "a:1", "weight": 70000}"#).message().contains("65535"));
        assert!(
            weight_error(r#"{"backend": "10.0.0.1", "weight": 1}"#).message().contains("no port")
        );
        assert!(weight_error(r#"{"backend": "a:0", "weight": 1}"#).message().contains("port 0"));
    }

    #[test]
    fn route_is_optional() {
        let selector = |kind: CommandKind, route: &str| {
            let body = format!(r#"{{"backend": "a:1", "weight": 1{route}}}"#);
            match kind.parse_command(body.as_bytes()).unwrap() {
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
