//! Checks the servers that a node contacts for an order: the CA and the DNS update server.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::Value;
use tidegate_acme::{AcmePlan, ChallengeKind, DnsProvider, IssuerPlan, is_executable};
use tidegate_admin::humanize::short_list;
use tidegate_base::common::Endpoint;
use tidegate_base::common::text::printable;
use tidegate_http::client::Connector;
use tidegate_net::Resolver;
use tokio::time::timeout;

use super::directory::{FetchError, fetch};
use crate::doctor::{Finding, shell_quote};

/// Maximum number of concurrent probes of each kind.
const CONCURRENCY: usize = 16;
/// Maximum length of text from a server.
const MAX_TEXT_CHARS: usize = 300;

/// Probes each distinct directory and DNS server once. It creates no account and sends no update.
pub(super) async fn check(plan: &AcmePlan, resolver: &Resolver, limit: Duration) -> Vec<Finding> {
    let mut directories: BTreeMap<&str, (&IssuerPlan, BTreeSet<&str>)> = BTreeMap::new();
    let (mut dns_servers, mut hooks) = (BTreeSet::new(), BTreeSet::new());
    for issuer in plan.names.values() {
        let entry = directories.entry(&issuer.directory);
        let (_, profiles) = entry.or_insert_with(|| (&**issuer, BTreeSet::new()));
        profiles.extend(issuer.profile.as_deref());
        if !issuer.challenges.contains(&ChallengeKind::Dns01) {
            continue;
        }
        match issuer.dns.as_ref().map(|dns| &dns.provider) {
            Some(DnsProvider::Server(plan)) => _ = dns_servers.insert(&plan.server),
            Some(DnsProvider::Hook { program, .. }) => _ = hooks.insert(program.as_path()),
            None => {}
        }
    }
    let directories = stream::iter(directories.into_values())
        .map(|(issuer, profiles)| check_directory(issuer, profiles, resolver, limit))
        .buffered(CONCURRENCY)
        .collect::<Vec<_>>();
    let dns_servers = stream::iter(dns_servers)
        .map(|server| check_dns_server(server, resolver, limit))
        .buffered(CONCURRENCY)
        .collect::<Vec<_>>();
    let (directories, dns_servers) = tokio::join!(directories, dns_servers);
    let providers = dns_servers.into_iter().chain(hooks.into_iter().map(check_hook));
    directories.into_iter().flatten().chain(providers.flatten()).collect()
}

fn check_hook(program: &Path) -> Option<Finding> {
    (!is_executable(program)).then(|| Finding {
        measured: format!("the DNS hook {} is not an executable file", program.display()),
        needed: "the path of a program in `dns_hooks`".to_owned(),
        why: "the dns-01 challenge fails on this node".to_owned(),
        command: format!("ls -l {}", shell_quote(&program.display().to_string())),
        ..Finding::default()
    })
}

/// Fetches the CA's directory. Reports either why that failed, or the settings and certificate
/// `profiles` that do not suit the CA. `limit` is the connect timeout, and the whole request may
/// take twice as long.
async fn check_directory(
    issuer: &IssuerPlan,
    profiles: BTreeSet<&str>,
    resolver: &Resolver,
    limit: Duration,
) -> Vec<Finding> {
    let result = timeout(2 * limit, Box::pin(fetch(issuer, resolver, limit))).await;
    let error = match result.unwrap_or(Err(FetchError::Network("timed out".to_owned()))) {
        Ok(directory) => return check_requirements(issuer, &profiles, &directory),
        Err(error) => error,
    };
    let fix = match error {
        FetchError::Network(_) => {
            "Allow outgoing HTTPS connections to the CA, and check `tls.acme.directory` and the \
             CA's status page"
        }
        FetchError::Tls(_) => {
            "Set `tls.acme.ca` to the root certificate of a private CA. For a public CA, install \
             the ca-certificates package and check the clock"
        }
        FetchError::Response(_) => {
            "Set `tls.acme.directory` to the complete directory URL, and check the CA's status page"
        }
    };
    let error = printable(&error.to_string(), MAX_TEXT_CHARS);
    vec![directory_finding(
        issuer,
        format!("cannot read the directory {}: {error}", issuer.directory),
        "a reachable ACME directory",
        format!("no certificate can be ordered or renewed. {fix}"),
    )]
}

/// Compares the settings with the metadata of the CA's `directory`.
pub(super) fn check_requirements(
    issuer: &IssuerPlan,
    profiles: &BTreeSet<&str>,
    directory: &Value,
) -> Vec<Finding> {
    let (url, meta) = (&issuer.directory, &directory["meta"]);
    let mut findings = Vec::new();
    if meta["externalAccountRequired"] == true && issuer.eab.is_none() {
        findings.push(directory_finding(
            issuer,
            format!("{url} requires external account binding"),
            "`tls.acme.eab`",
            "the CA rejects new accounts without it. Get a key ID and an HMAC key from the CA"
                .to_owned(),
        ));
    }
    let offered = meta["profiles"].as_object().into_iter().flat_map(|profiles| profiles.keys());
    let offered = printable(&short_list(offered.map(String::as_str)), MAX_TEXT_CHARS);
    for profile in profiles.iter().filter(|profile| meta["profiles"].get(**profile).is_none()) {
        let fix = match offered.as_str() {
            "" => "The CA has no profiles, so remove `tls.acme.profile`".to_owned(),
            offered => format!("Set `tls.acme.profile` to one of {offered}, or remove it"),
        };
        findings.push(directory_finding(
            issuer,
            format!("{url} does not offer the profile `{profile}`"),
            "a profile that the CA offers",
            format!("orders with this profile fail. {fix}"),
        ));
    }
    findings
}

fn directory_finding(issuer: &IssuerPlan, measured: String, needed: &str, why: String) -> Finding {
    let ca = issuer.ca.as_ref().map(|ca| shell_quote(&ca.file.display().to_string()));
    let ca = ca.map(|file| format!("--cacert {file} ")).unwrap_or_default();
    let command = format!("curl -v {ca}{}", shell_quote(&issuer.directory));
    Finding { measured, needed: needed.to_owned(), why, command, ..Finding::default() }
}

async fn check_dns_server(
    server: &Endpoint,
    resolver: &Resolver,
    limit: Duration,
) -> Option<Finding> {
    let connector = Connector::new(server, None).concurrent().with_attempt_timeout(limit);
    let error = match timeout(limit, connector.connect_tcp(resolver)).await {
        Ok(Ok(_stream)) => return None,
        Ok(Err(error)) => FetchError::from(error).to_string(),
        Err(_) => "timed out".to_owned(),
    };
    let host = match &server.host {
        tidegate_base::common::Host::Ip(ip) => ip.to_string(),
        tidegate_base::common::Host::Name(name) => shell_quote(name),
    };
    Some(Finding {
        measured: format!("cannot reach the DNS update server {server}: {error}"),
        needed: "a DNS server that accepts TCP connections".to_owned(),
        why: "the dns-01 challenge fails, because updates are sent over TCP. Allow TCP to this \
              port, or correct `tls.acme.dns.server`"
            .to_owned(),
        command: format!("dig +tcp -p {} @{host} . SOA", server.port),
        ..Finding::default()
    })
}
