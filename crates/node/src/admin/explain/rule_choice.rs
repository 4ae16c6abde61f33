//! Finds the rule that a URL reaches.

use tidegate_admin::api::commands::CommandError;
use tidegate_admin::api::explain::UrlScheme;
use tidegate_base::common::text::phrases::list_up_to;
use tidegate_base::common::text::printable;
use tidegate_proxy::explain::{DryRun, listens_on};
use tidegate_proxy::{Rule, Snapshot};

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
        let Some(&rule) = all.iter().find(|rule| *rule.plan.name.0 == *name) else {
            let message = format!("unknown rule `{}` ({})", printable(name, 64), list(&all));
            return Err(CommandError::Invalid(message));
        };
        return check_transport(rule, transport);
    }
    for fit in Fit::BEST_FIRST {
        let mut rules = all.clone();
        rules.retain(|rule| fit.applies_to(rule, scheme, run));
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

/// A way in which a rule can fit a URL.
#[derive(Clone, Copy)]
enum Fit {
    ExactAddress,
    /// The rule listens on the wildcard address of the URL's address family.
    WildcardAddress,
    /// Any listener of the rule accepts the URL's address.
    AcceptedAddress,
    Port,
    /// An HTTP/3 URL names the rule's port. Selecting the rule reports its lack of HTTP/3.
    PortWithoutHttp3,
    Scheme,
}

impl Fit {
    const BEST_FIRST: [Fit; 6] = [
        Fit::ExactAddress,
        Fit::WildcardAddress,
        Fit::AcceptedAddress,
        Fit::Port,
        Fit::PortWithoutHttp3,
        Fit::Scheme,
    ];

    /// Whether `rule` fits the request `run` in this way. The three address fits never apply if the
    /// request has no known server address.
    fn applies_to(self, rule: &Rule, scheme: UrlScheme, run: &DryRun) -> bool {
        let transport = Transport::of(scheme, run);
        let mut ips_on_port = rule
            .plan
            .all_listeners()
            .filter(|address| address.port() == run.port)
            .map(|address| address.ip());
        match (self, run.server_address) {
            (Fit::Scheme, _) => has_scheme(rule, scheme, transport),
            (Fit::PortWithoutHttp3, _) => {
                transport == Transport::Quic && ips_on_port.next().is_some()
            }
            _ if !transport.reaches(rule) => false,
            (Fit::Port, _) => ips_on_port.next().is_some(),
            (Fit::ExactAddress, Some(server)) => ips_on_port.any(|ip| ip == server),
            (Fit::WildcardAddress, Some(server)) => {
                ips_on_port.any(|ip| ip.is_unspecified() && ip.is_ipv4() == server.is_ipv4())
            }
            (Fit::AcceptedAddress, Some(server)) => listens_on(rule, server, run.port),
            (_, None) => false,
        }
    }
}

fn has_scheme(rule: &Rule, scheme: UrlScheme, transport: Transport) -> bool {
    if transport == Transport::Quic {
        return rule.plan.has_http3();
    }
    match scheme {
        UrlScheme::Http => {
            rule.http.is_some() && (rule.tls.is_none() || rule.plan.plaintext.is_some())
        }
        UrlScheme::Https | UrlScheme::Tls => rule.tls.is_some(),
        UrlScheme::Tcp => rule.plan.udp.is_none(),
        UrlScheme::Udp => rule.plan.udp.is_some(),
    }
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
    if rules.is_empty() {
        return "there are no rules".to_owned();
    }
    format!("rules: {}", list_up_to(MAX_LISTED, rules.iter().map(describe)))
}
