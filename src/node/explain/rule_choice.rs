//! Finds the rule that a URL reaches.

use std::net::SocketAddr;

use crate::admin::commands::CommandError;
use crate::admin::explain::UrlScheme;
use crate::base::text::printable;
use crate::internal::proxy::explain::{DryRun, listens_on};
use crate::internal::proxy::{Rule, Snapshot};

/// Maximum number of rules that an error lists.
const MAX_LISTED: usize = 20;

/// Selects the rule called `name`, or else the rule on the URL's port. If there is none, the port is
/// probably translated in front of the node, so the only rule for `scheme` is selected.
///
/// # Errors
/// No rule fits, or several do.
pub(super) fn select<'s>(
    snapshot: &'s Snapshot,
    name: Option<&str>,
    scheme: UrlScheme,
    run: &DryRun,
) -> Result<&'s Rule, CommandError> {
    let all: Vec<&Rule> = snapshot.rules.iter().map(|rule| &**rule).collect();
    let transport = Transport::of(scheme, run);
    if let Some(name) = name {
        let unknown = || format!("unknown rule `{}` ({})", printable(name, 64), list(&all));
        let named = all.iter().find(|rule| *rule.plan.name.0 == *name);
        return check_transport(
            named.copied().ok_or_else(|| CommandError::Invalid(unknown()))?,
            transport,
        );
    }
    let listens = |rule: &Rule, accepts: &dyn Fn(&SocketAddr) -> bool| {
        transport.reaches(rule)
            && rule.plan.listen.iter().any(|address| address.port() == run.port && accepts(address))
    };
    let has_scheme = |rule: &Rule| match scheme {
        _ if transport == Transport::Quic => rule.plan.has_http3(),
        UrlScheme::Http => rule.http.is_some() && rule.tls.is_none(),
        UrlScheme::Https | UrlScheme::Tls => rule.tls.is_some(),
        UrlScheme::Tcp => rule.plan.udp.is_none(),
        UrlScheme::Udp => rule.plan.udp.is_some(),
    };
    let is_wildcard = |address: &SocketAddr| {
        let has_family = run.server_address.is_some_and(|ip| ip.is_ipv4() == address.is_ipv4());
        has_family && address.ip().is_unspecified()
    };
    let preferences: [&dyn Fn(&Rule) -> bool; 6] = [
        &|rule| listens(rule, &|address| Some(address.ip()) == run.server_address),
        &|rule| listens(rule, &is_wildcard),
        &|rule| {
            transport.reaches(rule)
                && run.server_address.is_some_and(|address| listens_on(rule, address, run.port))
        },
        &|rule| listens(rule, &|_| true),
        // The URL names this rule's port, so its lack of HTTP/3 is reported.
        &|rule| {
            transport == Transport::Quic
                && rule.plan.listen.iter().any(|address| address.port() == run.port)
        },
        &has_scheme,
    ];
    for is_preferred in preferences {
        let mut rules = all.clone();
        rules.retain(|rule| is_preferred(rule));
        match rules[..] {
            [] => {}
            [rule] => return check_transport(rule, transport),
            _ => {
                let hint = format!("select one with --rule ({})", list(&rules));
                return Err(CommandError::Invalid(format!("several rules fit the URL; {hint}")));
            }
        }
    }
    Err(CommandError::Invalid(format!("no rule has the URL's port or scheme ({})", list(&all))))
}

/// The transport protocol that the client uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Transport {
    Tcp,
    Udp,
    /// The client offers only HTTP/3, so it cannot fall back to TCP.
    Quic,
}

impl Transport {
    fn of(scheme: UrlScheme, run: &DryRun) -> Transport {
        match scheme {
            UrlScheme::Udp => Transport::Udp,
            _ if run.alpn == [b"h3"] => Transport::Quic,
            _ => Transport::Tcp,
        }
    }

    /// Whether `rule` has a socket for this transport.
    fn reaches(self, rule: &Rule) -> bool {
        match self {
            Transport::Tcp => rule.plan.udp.is_none(),
            Transport::Udp | Transport::Quic => rule.plan.udp.is_some() || rule.plan.has_http3(),
        }
    }
}

/// Returns `rule` if it can serve a client that uses `transport`.
fn check_transport(rule: &Rule, transport: Transport) -> Result<&Rule, CommandError> {
    let problem = match (rule.plan.udp.is_some(), transport) {
        (true, Transport::Tcp) => "is a UDP rule; use a udp:// URL",
        (false, Transport::Udp) if rule.http.is_some() => {
            "is not a UDP rule; use an http:// or https:// URL, with `--alpn h3` for HTTP/3"
        }
        (false, Transport::Udp) => "is not a UDP rule; use a tcp:// URL",
        (false, Transport::Quic) if !rule.plan.has_http3() => {
            "does not serve HTTP/3, because it listens only on TCP; omit `--alpn h3`"
        }
        _ => return Ok(rule),
    };
    Err(CommandError::Invalid(format!("the rule {} {problem}", rule.plan.name)))
}

fn list(rules: &[&Rule]) -> String {
    let describe = |rule: &&Rule| format!("{} on {}", rule.plan.name, rule.plan.listen[0]);
    let listed = Vec::from_iter(rules.iter().take(MAX_LISTED).map(describe)).join(", ");
    match rules.len() {
        0 => "there are no rules".to_owned(),
        1..=MAX_LISTED => format!("rules: {listed}"),
        count => format!("rules: {listed} and {} more", count - MAX_LISTED),
    }
}
