//! The check of automatic certificates: the running node's problems, and whether a CA could
//! validate each name.

mod directory;
mod names;
mod servers;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use names::{NameProbes, ProbeSettings};
use tidegate_acme::AcmePlan;
use tidegate_admin::api_types::{AcmeProblem, AcmeProblemKind};
use tidegate_net::Resolver;

use super::{CheckResult, Facts, Finding};
use crate::console::block_on;

/// The results of probing the names, the CAs, the DNS servers and the state directory.
#[derive(Clone, Debug, Default)]
pub struct AcmeProbes {
    names: NameProbes,
    /// The findings that do not depend on other facts.
    findings: Vec<Finding>,
}

impl AcmeProbes {
    /// Runs all probes. Without ACME names, it does nothing. `node_pid` is the node on this host.
    pub(super) fn gather(
        plan: &AcmePlan,
        state_dir: Option<&Path>,
        node_pid: Option<u32>,
    ) -> AcmeProbes {
        if plan.names.is_empty() {
            return AcmeProbes::default();
        }
        let probe = async {
            let resolver = Resolver::from_system().map_err(|error| error.to_string())?;
            Ok(AcmeProbes::probe_network(plan, &resolver, ProbeSettings::DEFAULT).await)
        };
        let result = block_on(Box::pin(probe));
        let result = result.unwrap_or_else(|_| Err("cannot start the probes".to_owned()));
        let mut probes = result.unwrap_or_else(|error| AcmeProbes {
            names: NameProbes::default(),
            findings: vec![Finding {
                measured: error,
                needed: "a working DNS resolver".to_owned(),
                why: "neither the names nor the CA were checked".to_owned(),
                command: "cat /etc/resolv.conf".to_owned(),
                ..Finding::default()
            }],
        });
        probes.findings.extend(state_dir.and_then(|dir| storage::check(dir, node_pid)));
        probes
    }

    async fn probe_network(plan: &AcmePlan, resolver: &Resolver, settings: ProbeSettings) -> Self {
        let (names, findings) = tokio::join!(
            Box::pin(names::probe(plan, resolver, settings)),
            Box::pin(servers::check(plan, resolver, settings.timeout)),
        );
        AcmeProbes { names, findings }
    }
}

/// Reports the running node's problems, followed by their possible causes.
pub(super) fn check(facts: &Facts) -> CheckResult {
    let status = facts.node.as_ref().ok().and_then(|node| node.status.acme.as_ref());
    let problems = status.iter().flat_map(|status| &status.problems);
    let mut findings: Vec<Finding> = problems.map(node_finding).collect();
    let no_ports = BTreeSet::new();
    let bound_ports = facts.config().map_or(&no_ports, |config| &config.ports);
    findings.extend(facts.acme.names.findings(bound_ports, facts.node.is_ok()));
    findings.extend(facts.acme.findings.iter().cloned());
    Ok(findings)
}

/// Returns the reason why the ACME probes did not cover the running node's names. The probes use
/// the configuration file, which may differ from the node's rules. Returns `None` if there is no
/// sign of a gap.
pub(super) fn skipped_probes(facts: &Facts) -> Option<String> {
    let (status, config) = (facts.node.as_ref().ok().map(|node| &node.status), facts.config());
    let running = status.map(|status| status.acme.as_ref().map_or(0, |acme| acme.names));
    let is_shared = match status {
        Some(status) => status.shared_config.is_some(),
        None => config.is_some_and(|config| config.has_shared_rules),
    };
    let reason = match (running, config.map(|config| config.acme.names.len())) {
        // The running node has no ACME names to probe.
        (Some(0), _) => return None,
        _ if is_shared => "the names and CAs of shared rules are not probed",
        (_, None) => "probing the names and CAs needs a valid file; specify one with `--config`",
        (Some(running), Some(probed)) if running != probed => {
            "the node has other names than the probed file; specify its file with `--config`"
        }
        _ => return None,
    };
    Some(reason.to_owned())
}

fn node_finding(problem: &AcmeProblem) -> Finding {
    let why = match problem.kind {
        AcmeProblemKind::Placeholder => "clients reject a self-signed certificate",
        AcmeProblemKind::Expired | AcmeProblemKind::Expiring => {
            "clients reject an expired certificate"
        }
        AcmeProblemKind::OrderFailed => {
            "the order is retried automatically. After fixing the cause, `tidegate certificates \
             renew NAME` retries it immediately"
        }
    };
    Finding {
        measured: problem.text.clone(),
        needed: "a current certificate from the CA for each name".to_owned(),
        why: why.to_owned(),
        command: "tidegate certificates".to_owned(),
        ..Finding::default()
    }
}
