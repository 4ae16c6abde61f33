//! Inspects this host's floating IPs for `tidegate check` and `tidegate doctor`.

use std::net::IpAddr;

use tidegate_admin::api_types::{FloatingIpState, FloatingIps};
use tidegate_admin::operations::GetFloatingIps;
use tidegate_admin::{Client, Target};
use tidegate_config::Plan;
use tidegate_node::services::floating_ips::diagnosis::{Problem, inspect, privilege_problem};

use crate::console::block_on;
use crate::token_recipient::may_receive;

/// A reason why a floating IP does not work on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IpProblem {
    /// `None` if the problem affects every address.
    pub address: Option<IpAddr>,
    /// The cause.
    pub cause: String,
    /// The fix.
    pub fix: String,
}

/// Returns the reasons why floating IPs would not work on this host. It inspects the host for the
/// addresses that this node may hold, looks for `nodes` lists that seem to omit it by mistake, and
/// adds the problems that the running node reports.
pub(crate) fn find(plan: &Plan) -> Vec<IpProblem> {
    let Some(cluster) = &plan.cluster else { return Vec::new() };
    let plans = plan.floating_ips.iter().filter(|ip| ip.priority(&cluster.node_name).is_some());
    let plans: Vec<_> = plans.collect();
    if plan.floating_ips.is_empty() {
        return Vec::new();
    }
    let running = query_running_node(plan).unwrap_or_default().ips;
    let describe = |address, Problem { cause, fix }| IpProblem { address, cause, fix };
    // A running node that has found an interface has the privileges, even if this process does not.
    let has_privileges = running.iter().any(|ip| ip.interface.is_some());
    let mut problems = Vec::new();
    if !has_privileges
        && !plans.is_empty()
        && let Some(problem) = privilege_problem()
    {
        problems.push(describe(None, problem));
    }
    for ip in &plan.floating_ips {
        // A shorter list may omit this node on purpose, and a running node knows the candidates.
        if ip.nodes.len() >= cluster.peers.len()
            && running.iter().all(|known| known.address != ip.address)
            && let Some(problem) = Problem::unlisted(ip, &cluster.node_name)
        {
            problems.push(describe(Some(ip.address), problem));
        }
    }
    for plan in plans {
        let peer_holds = running.iter().any(|ip| {
            ip.address == plan.address && ip.holder.is_some() && ip.state != FloatingIpState::Holder
        });
        for problem in inspect(plan, peer_holds) {
            problems.push(describe(Some(plan.address), problem));
        }
    }
    // The service may lack privileges that this process has.
    for ip in running {
        if let (Some(cause), Some(fix)) = (ip.problem, ip.fix)
            && problems.iter().all(|known| known.cause != cause)
        {
            problems.push(IpProblem { address: Some(ip.address), cause, fix });
        }
    }
    problems
}

/// Queries the node that runs this configuration on this host, if there is one.
fn query_running_node(plan: &Plan) -> Option<FloatingIps> {
    let listen = plan.admin.listen;
    // The token is sent without TLS, so only over loopback.
    let host = match listen.ip() {
        ip if ip.is_unspecified() => format!("127.0.0.1:{}", listen.port()),
        ip if ip.is_loopback() => listen.to_string(),
        _ => return None,
    };
    let target = format!("http://{host}").parse::<Target>().ok()?;
    if plan.admin.token_file.0.as_deref().is_some_and(|file| !may_receive(&target, file)) {
        return None;
    }
    let client = Client::new(target, plan.admin.token.clone());
    block_on(client.call::<GetFloatingIps>()).ok()?.ok()
}
