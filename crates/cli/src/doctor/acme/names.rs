//! Resolves each ACME name, and connects to the ports on which a CA would validate it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use tidegate_acme::{AcmePlan, ChallengeKind, IssuerPlan};
use tidegate_admin::humanize::short_list;
use tidegate_base::common::Host;
use tidegate_net::{ResolveError, Resolver};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::doctor::{Finding, shell_quote};

/// Maximum number of concurrent lookups or connections.
const CONCURRENCY: usize = 64;
/// Maximum number of unreachable addresses that get a finding of their own.
const MAX_ADDRESS_FINDINGS: usize = 5;

/// The ports and timeouts of the probes.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProbeSettings {
    pub(super) http_port: u16,
    pub(super) tls_port: u16,
    /// The timeout of one lookup, connection or request.
    pub(super) timeout: Duration,
    /// The timeout of all lookups together, and of all connections together.
    pub(super) phase_timeout: Duration,
}

impl ProbeSettings {
    /// The ports are fixed by RFC 8555 (section 8.3) and RFC 8737.
    pub(super) const DEFAULT: ProbeSettings = ProbeSettings {
        http_port: 80,
        tls_port: 443,
        timeout: Duration::from_secs(5),
        phase_timeout: Duration::from_secs(15),
    };
}

/// The results for all names that a CA validates by connecting to them.
#[derive(Clone, Debug, Default)]
pub(super) struct NameProbes {
    names: Vec<NameProbe>,
    /// The result of connecting to each address. Many names usually share a few addresses.
    connections: HashMap<SocketAddr, Result<(), ErrorKind>>,
}

#[derive(Clone, Debug)]
struct NameProbe {
    name: String,
    ports: Vec<(ChallengeKind, u16)>,
    /// `None` if the lookup did not finish in time.
    addresses: Option<Result<Vec<IpAddr>, ResolveError>>,
}

/// An address that does not accept connections, with the names that resolve to it.
type ClosedPorts<'a> = BTreeMap<SocketAddr, (ChallengeKind, ErrorKind, Vec<&'a str>)>;

/// Resolves the ACME names of `plan`, and then connects once to each distinct address and challenge
/// port. Each of these two phases stops starting probes after `phase_timeout`.
pub(super) async fn probe(
    plan: &AcmePlan,
    resolver: &Resolver,
    settings: ProbeSettings,
) -> NameProbes {
    let names = plan.names.iter().map(|(name, issuer)| NameProbe {
        name: name.clone(),
        ports: challenge_ports(name, issuer, settings),
        addresses: None,
    });
    let mut names: Vec<NameProbe> = names.filter(|probe| !probe.ports.is_empty()).collect();
    stream::iter(&mut names)
        .take_until(sleep(settings.phase_timeout))
        .for_each_concurrent(CONCURRENCY, |probe| async move {
            probe.addresses = Some(resolve(&probe.name, resolver, settings.timeout).await);
        })
        .await;

    let targets = names.iter().flat_map(|probe| {
        probe.ports.iter().flat_map(move |(_, port)| probe.socket_addresses(*port))
    });
    let connect = |address: SocketAddr| async move {
        let result = match timeout(settings.timeout, TcpStream::connect(address)).await {
            Ok(result) => result.map(drop).map_err(|error| error.kind()),
            Err(_) => Err(ErrorKind::TimedOut),
        };
        (address, result)
    };
    let connections = stream::iter(targets.collect::<BTreeSet<_>>())
        .take_until(sleep(settings.phase_timeout))
        .map(connect)
        .buffer_unordered(CONCURRENCY)
        .collect()
        .await;
    NameProbes { names, connections }
}

impl NameProbes {
    /// Groups the failures by cause. A closed port is harmless if no rule listens on it
    /// (`bound_ports`) and another challenge type works.
    pub(super) fn findings(&self, bound_ports: &BTreeSet<u16>, is_running: bool) -> Vec<Finding> {
        let (mut missing, mut failed, mut unchecked) = (Vec::new(), Vec::new(), Vec::new());
        let mut closed = ClosedPorts::new();
        for probe in &self.names {
            let name = probe.name.as_str();
            match &probe.addresses {
                None => unchecked.push(name),
                Some(Err(ResolveError::NoAddress(_))) => missing.push(name),
                Some(Err(error)) => failed.push((name, error)),
                Some(Ok(_)) if !self.is_complete(probe) => unchecked.push(name),
                Some(Ok(_)) => self.add_closed_ports(probe, bound_ports, &mut closed),
            }
        }
        let mut findings: Vec<Finding> =
            [missing_finding(&missing), lookup_finding(&failed)].into_iter().flatten().collect();
        let mut closed = closed.into_iter();
        for (address, (challenge, error, names)) in closed.by_ref().take(MAX_ADDRESS_FINDINGS) {
            findings.push(port_finding(address, challenge, error, &names, is_running));
        }
        let others: Vec<String> = closed.map(|(address, _)| address.to_string()).collect();
        if !others.is_empty()
            && let Some(last) = findings.last_mut()
        {
            let others = short_list(others.iter().map(String::as_str));
            last.measured += &format!("; also unreachable: {others}");
        }
        findings.extend(unchecked_finding(&unchecked));
        findings
    }

    /// Whether a connection was attempted to every address and challenge port of the name.
    fn is_complete(&self, probe: &NameProbe) -> bool {
        let mut addresses = probe.ports.iter().flat_map(|(_, port)| probe.socket_addresses(*port));
        addresses.all(|address| self.connections.contains_key(&address))
    }

    /// Records in `closed` the unreachable challenge ports of one name. `bound_ports` are the ports
    /// on which the configuration listens.
    fn add_closed_ports<'a>(
        &self,
        probe: &'a NameProbe,
        bound_ports: &BTreeSet<u16>,
        closed: &mut ClosedPorts<'a>,
    ) {
        // The CA may choose any address of the name, so a port works only if it does on all of them.
        let failures = |port: u16| {
            let failure = |address| Some((address, self.connections.get(&address)?.err()?));
            probe.socket_addresses(port).filter_map(failure).collect::<Vec<_>>()
        };
        let has_working_port = probe.ports.iter().any(|(_, port)| failures(*port).is_empty());
        for (challenge, port) in &probe.ports {
            // Another challenge type works, and this port was never meant to be open.
            if has_working_port && !bound_ports.contains(port) {
                continue;
            }
            for (address, error) in failures(*port) {
                let (_, _, names) =
                    closed.entry(address).or_insert((*challenge, error, Vec::new()));
                names.push(&probe.name);
            }
        }
    }
}

impl NameProbe {
    fn socket_addresses(&self, port: u16) -> impl Iterator<Item = SocketAddr> {
        self.addresses.iter().flatten().flatten().map(move |ip| SocketAddr::new(*ip, port))
    }
}

/// The challenge types that are attempted before dns-01, with their ports. A name that is validated
/// through DNS needs no address.
fn challenge_ports(
    name: &str,
    issuer: &IssuerPlan,
    settings: ProbeSettings,
) -> Vec<(ChallengeKind, u16)> {
    let mut ports = Vec::new();
    for challenge in &issuer.challenges {
        match challenge {
            // A wildcard can be validated only through DNS.
            _ if name.starts_with('*') => break,
            // An IP address cannot use dns-01, so the next challenge type applies.
            ChallengeKind::Dns01 if name.parse::<IpAddr>().is_ok() => {}
            ChallengeKind::Dns01 => break,
            ChallengeKind::Http01 => ports.push((*challenge, settings.http_port)),
            ChallengeKind::TlsAlpn01 => ports.push((*challenge, settings.tls_port)),
        }
    }
    ports
}

async fn resolve(
    name: &str,
    resolver: &Resolver,
    limit: Duration,
) -> Result<Vec<IpAddr>, ResolveError> {
    // The trailing dot bypasses the search domains, which the CA does not use.
    let host = name.parse().map_or_else(|_| Host::Name(format!("{name}.").into()), Host::Ip);
    match timeout(limit, Box::pin(resolver.resolve(&host))).await {
        Ok(result) => result.map(|resolved| resolved.addresses),
        Err(_) => Err(ResolveError::Failed { name: name.into(), error: "timed out".to_owned() }),
    }
}

fn dig_command(name: &str) -> String {
    format!("dig {0} A {0} AAAA", shell_quote(name))
}

fn missing_finding(names: &[&str]) -> Option<Finding> {
    Some(Finding {
        command: dig_command(names.first()?),
        measured: format!("no DNS address for {}", short_list(names.iter().copied())),
        needed: "an A or AAAA record that points to tidegate".to_owned(),
        why: "the CA cannot validate a name without an address. Create the record, or remove the \
              name from `tls.acme.domains` or from its route"
            .to_owned(),
        ..Finding::default()
    })
}

fn lookup_finding(failures: &[(&str, &ResolveError)]) -> Option<Finding> {
    let (first, error) = failures.first()?;
    let names = short_list(failures.iter().map(|(name, _)| *name));
    Some(Finding {
        measured: format!("the DNS lookup failed for {names}: {error}"),
        needed: "an answer from the name servers".to_owned(),
        why: "validation fails if the CA's lookup fails too. Check the zone's name servers and \
              DNSSEC signatures, and this host's /etc/resolv.conf"
            .to_owned(),
        command: dig_command(first),
        ..Finding::default()
    })
}

fn port_finding(
    address: SocketAddr,
    challenge: ChallengeKind,
    error: ErrorKind,
    names: &[&str],
    is_running: bool,
) -> Finding {
    let (ip, port) = (address.ip(), address.port());
    let record = if ip.is_ipv4() { "A" } else { "AAAA" };
    let fix = match error {
        ErrorKind::ConnectionRefused if !is_running => {
            format!("Start the node, or correct the {record} record if {ip} is not its address")
        }
        ErrorKind::ConnectionRefused => format!(
            "Nothing listens there: make a rule listen on port {port}, forward that port to a rule, \
             or correct the {record} record"
        ),
        _ => format!(
            "Open port {port} in the firewall, or correct the {record} record. Behind NAT, repeat \
             the test from another network"
        ),
    };
    Finding {
        measured: format!(
            "cannot connect to {address} for {}: {error}",
            short_list(names.iter().copied())
        ),
        needed: format!("port {port} open on every address of the name"),
        why: format!("the CA connects to this port for the {challenge} challenge. {fix}"),
        command: format!("nc -vz -w 5 {ip} {port}"),
        ..Finding::default()
    }
}

fn unchecked_finding(names: &[&str]) -> Option<Finding> {
    Some(Finding {
        command: dig_command(names.first()?),
        measured: format!("no time was left to check {}", short_list(names.iter().copied())),
        needed: "prompt responses from the name servers and the addresses".to_owned(),
        why: "these names may have problems too. Fix any timeouts above, and run the check again"
            .to_owned(),
        ..Finding::default()
    })
}
