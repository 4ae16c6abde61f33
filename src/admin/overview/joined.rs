//! Builds the overview from the queried node's views and the reports of all nodes.

mod rates;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::history::{Subject, Traffic, round_significant};
use super::verdict::verdict;
use super::{
    BackendRow, CertificateRow, Fullness, LimitRow, NodePart, NodeRow, Overview, Plots, RuleRow,
};
use crate::admin::api_types::{
    Backend, BackendOverride, Backends, Bans, Limit, Limits, Member, Members, Rules, Status,
};
use crate::admin::humanize::{self, natural_order};
use crate::admin::limited_clients::{LimitedClient, LimitedClients};
use crate::base::time;

/// Maximum number of limited clients in the overview, and in each node's report.
pub const MOST_CLIENTS: usize = 50;

/// The queried node's own API views.
#[derive(Clone, Debug, Default)]
pub struct Views {
    /// Node status.
    pub status: Status,
    /// Cluster members; empty for a standalone node.
    pub members: Members,
    /// Rules and routes.
    pub rules: Rules,
    /// Backends, with the votes of all nodes.
    pub backends: Backends,
    /// Rate limits.
    pub limits: Limits,
    /// Bans.
    pub bans: Bans,
}

/// One node's response.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// Its name.
    pub node: String,
    /// Its report, or the reason why it is missing.
    pub part: Result<NodePart, String>,
}

/// Builds the overview and its health summary. `now` is in Unix milliseconds.
pub fn joined(views: &Views, answers: &[Answer], now: u64) -> Overview {
    let now = now as f64 / 1000.0;
    let mut parts: Vec<(String, &NodePart)> = answers
        .iter()
        .filter_map(|answer| Some((answer.node.clone(), answer.part.as_ref().ok()?)))
        .collect();
    // Sort by name, so that every node produces the same overview.
    parts.sort_by(|(one, _), (other, _)| natural_order(one, other));
    let mut traffic: HashMap<&Subject, Traffic> = HashMap::new();
    for (subject, own) in parts.iter().flat_map(|(_, part)| &part.traffic) {
        traffic.entry(subject).or_default().add(own);
    }
    let traffic = |subject: &Subject| traffic.get(subject).cloned().unwrap_or_default();
    let mut fullness: HashMap<&Subject, Fullness> = HashMap::new();
    for (subject, own) in parts.iter().flat_map(|(_, part)| &part.fullness) {
        fullness.entry(subject).or_default().add(own);
    }
    let mut overview = Overview {
        node: views.status.node.clone(),
        version: views.status.version.clone(),
        read_only: None,
        rules: rules(views, &parts, &traffic, &fullness),
        backends: backends(views, &parts, now),
        limits: limits(views, &traffic),
        clients: clients(&parts),
        nodes: nodes(views, answers, now),
        bans: views.bans.bans.clone(),
        certificates: certificates(&parts, now),
        ..Overview::default()
    };
    rates::add_to_backends(&mut overview.backends, &parts);
    rates::add_to_nodes(&mut overview.nodes, &parts);
    let routes = views.rules.rules.iter().flat_map(|rule| &rule.routes);
    let groups: Vec<_> = routes.map(|route| &route.groups).collect();
    overview.verdict = verdict(&overview, &groups, &parts, now);
    overview
}

/// Merges the time series of all nodes.
pub fn joined_points<'a>(parts: impl Iterator<Item = &'a NodePart>) -> Plots {
    let mut all = Plots::new();
    for (subject, points) in parts.flat_map(|part| &part.points) {
        let name = match &subject.route {
            None => subject.rule.clone(),
            Some(route) => format!("{}/{route}", subject.rule),
        };
        all.entry(name).or_default().add(points);
    }
    all
}

/// The subject of each limit, in order. A rule can have several limits.
pub fn limit_subjects(limits: &[Limit]) -> Vec<Subject> {
    let mut before: HashMap<&str, usize> = HashMap::new();
    let subject =
        |limit: &Limit, nth| Subject { rule: limit.rule.clone(), route: None, limit: Some(nth) };
    let next = limits.iter().map(|limit| {
        let nth = before.entry(&limit.rule).or_default();
        *nth += 1;
        subject(limit, *nth - 1)
    });
    next.collect()
}

fn rules(
    views: &Views,
    parts: &[(String, &NodePart)],
    traffic: &dyn Fn(&Subject) -> Traffic,
    fullness: &HashMap<&Subject, Fullness>,
) -> Vec<RuleRow> {
    let row = |rule: &str, route: Option<&str>| {
        let route = route.map(str::to_owned);
        let subject = Subject { rule: rule.to_owned(), route: route.clone(), limit: None };
        let now = traffic(&subject);
        let full = fullness.get(&subject).copied().unwrap_or_default();
        let ms = |quantile| Some(now.times.quantile(quantile)?.as_secs_f64() * 1000.0);
        let (p50, p99) = (ms(0.5), ms(0.99));
        RuleRow {
            rule: rule.to_owned(),
            route,
            rate: round_significant(now.rate),
            errors: round_significant(now.errors),
            failing_since: now.failing_since,
            p50: p50.map(round_significant),
            p99: p99.map(round_significant),
            active: full.limit.map(|_| full.active),
            limit: full.limit,
            waiting: full.waiting,
            longest_wait_s: round_significant(full.longest_wait_s),
            up: round_significant(now.up),
            down: round_significant(now.down),
            statuses: rates::statuses(&now),
            ..RuleRow::default()
        }
    };
    let mut rows = Vec::new();
    for rule in &views.rules.rules {
        let active = parts.iter().filter_map(|(_, part)| part.active.get(&rule.name)).sum();
        let protocol = Some(if rule.requests.is_some() { "http" } else { "tcp" }.to_owned());
        rows.push(RuleRow {
            protocol: protocol.clone(),
            listen: rule.listen.join(", "),
            active: Some(active),
            backends_up: rule.backends_up,
            backends_total: rule.backends_total,
            ..row(&rule.name, None)
        });
        // A single route would only repeat the rule's row.
        if rule.routes.len() > 1 {
            let routes = rule.routes.iter().map(|route| row(&rule.name, Some(&route.name)));
            rows.extend(routes.map(|route| RuleRow { protocol: protocol.clone(), ..route }));
        }
    }
    rows
}

fn backends(views: &Views, parts: &[(String, &NodePart)], now: f64) -> Vec<BackendRow> {
    // If several nodes check a backend, use the first node's reason.
    let mut found: HashMap<(&str, &str), &str> = HashMap::new();
    for down in parts.iter().flat_map(|(_, part)| &part.down) {
        found.entry((&down.rule, &down.address)).or_insert(&down.why);
    }
    let overrides: HashMap<(&str, &str, &str), &BackendOverride> = views
        .status
        .overlay
        .iter()
        .filter(|applied| applied.idle.is_none())
        .map(|applied| ((&*applied.rule, &*applied.backend, &*applied.act), applied))
        .collect();
    let row = |backend: &Backend| {
        let own = backend.opinions.get(&views.status.node);
        // A streak of 0 means that the last check failed, although the backend is still up.
        let last_check_failed = own.is_some_and(|own| own.verdict == "up" && own.streak == 0);
        let last_check = &backend.last_check;
        let found = match &*backend.state {
            "down" => found.get(&(&*backend.rule, &*backend.address)).copied().map(str::to_owned),
            "ejected" => Some("too many failed connections or requests".to_owned()),
            "up" if last_check_failed => Some(format!("last health check failed: {last_check}")),
            _ => None,
        };
        let act = if backend.state == "drain" { "drain" } else { "weight" };
        // An override can target either the configured name or one resolved address.
        let find_override = |by: &str| overrides.get(&(&*backend.rule, by, act)).copied();
        let applied = find_override(&backend.name).or_else(|| find_override(&backend.address));
        self::backend(backend, found, applied, now)
    };
    views.backends.backends.iter().map(row).collect()
}

/// `found` is the health check failure, and `applied` the override that drained or reweighted it.
fn backend(
    backend: &Backend,
    found: Option<String>,
    applied: Option<&BackendOverride>,
    now: f64,
) -> BackendRow {
    let verdict = if backend.state == "up" { "up" } else { "down" };
    let agreeing = || backend.opinions.values().filter(|opinion| opinion.verdict == verdict);
    let open = backend.circuit.as_ref().filter(|circuit| circuit.state != "closed");
    let idle = applied.filter(|_| backend.state == "drain" || backend.weight == 0);
    let (elapsed, why) = match (idle, open) {
        (Some(applied), _) => {
            let since = time::of_rfc3339(&applied.since).map(|ms| now - ms as f64 / 1000.0);
            (since, Some(format!("override issued on {}", applied.by)))
        }
        (None, Some(circuit)) => (circuit.open_s, circuit.reason.clone().or(found)),
        (None, None) => {
            let last = || (backend.state == "down").then(|| backend.last_check.clone());
            (None, found.or_else(last))
        }
    };
    let elapsed = elapsed.or_else(|| backend.time_in_state(verdict));
    BackendRow {
        rule: backend.rule.clone(),
        address: backend.address.clone(),
        name: backend.name.clone(),
        state: backend.state.clone(),
        since: elapsed.map(|elapsed| (now - elapsed).round()),
        since_s: elapsed,
        why: why.filter(|why| !why.is_empty()),
        check: backend.last_check.clone(),
        latency_ms: agreeing()
            .filter_map(|opinion| opinion.latency_ms)
            .reduce(f64::min)
            .map(round_significant),
        votes: backend.votes.clone(),
        active: backend.cluster_active.max(backend.active),
        limit: backend.limit,
        weight: backend.weight,
        backup: backend.backup,
        ..BackendRow::default()
    }
}

fn limits(views: &Views, traffic: &dyn Fn(&Subject) -> Traffic) -> Vec<LimitRow> {
    let limits = &views.limits.limits;
    let row = |(limit, subject): (&Limit, Subject)| {
        let now = traffic(&subject);
        LimitRow {
            rule: limit.rule.clone(),
            counts: limit.counts.clone(),
            allowed: limit.rate,
            allowed_text: humanize::limit(&limit.rate_text, limit.rate),
            shared: limit.shared,
            burst: limit.burst,
            per_node: limit.scope == "node",
            admitted: round_significant(now.rate),
            refused: round_significant(now.errors),
        }
    };
    limits.iter().zip(limit_subjects(limits)).map(row).collect()
}

/// The most rejected clients, merged across nodes.
fn clients(parts: &[(String, &NodePart)]) -> Vec<LimitedClient> {
    let mut all = LimitedClients::default();
    parts.iter().for_each(|(_, part)| all.join(part.limited.clone()));
    all.select(|_| true, Some(MOST_CLIENTS));
    all.clients
}

fn nodes(views: &Views, answers: &[Answer], now: f64) -> Vec<NodeRow> {
    let answers: HashMap<&str, &Answer> =
        answers.iter().map(|answer| (answer.node.as_str(), answer)).collect();
    let status = &views.status;
    // A standalone node has no member list, so synthesize its entry.
    let standalone = Member {
        name: status.node.clone(),
        address: String::new(),
        state: "alive".to_owned(),
        own: true,
        config_digest: status.config.digest.clone(),
        version: status.version.clone(),
        since_s: status.uptime_s,
        ..Member::default()
    };
    let members = match &views.members.members[..] {
        [] => std::slice::from_ref(&standalone),
        members => members,
    };
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by(|one, other| natural_order(&one.name, &other.name));
    let majority = majority_digest(&members);
    let since =
        |member: &Member| answers.get(member.name.as_str())?.part.as_ref().ok()?.config_since;
    // Use the earliest load time, because other nodes may have restarted since.
    let majority_since = members
        .iter()
        .filter(|member| Some(member.config_digest.as_str()) == majority)
        .filter_map(|member| since(member))
        .reduce(f64::min);
    let row = |member: &Member| {
        let answer = answers.get(member.name.as_str());
        let part = answer.and_then(|answer| answer.part.as_ref().ok());
        let silent = match answer {
            Some(answer) => answer.part.as_ref().err().map(String::as_str),
            None => Some("has not responded yet"),
        };
        let not_ready = part.map(|part| part.not_ready.join(", ")).filter(|why| !why.is_empty());
        let gone = ["failed", "left"].contains(&member.state.as_str());
        let drift = !gone
            && !member.config_digest.is_empty()
            && majority.is_some_and(|majority| majority != member.config_digest);
        NodeRow {
            name: member.name.clone(),
            address: member.address.clone(),
            own: member.own,
            state: member.state.clone(),
            since: (now - member.since_s).round(),
            since_s: member.since_s,
            // A node that does not respond to this query may still be serving traffic.
            ready: !gone && not_ready.is_none(),
            why: not_ready.or_else(|| silent.filter(|_| !gone).map(str::to_owned)),
            connections: part.map(|part| part.connections),
            round_trip_ms: member.round_trip_ms,
            config: member.config_digest.clone(),
            drift,
            // The drift began when the later of the two configurations was loaded.
            drift_since: since(member)
                .filter(|_| drift)
                .map(|since| majority_since.map_or(since, |majority| majority.max(since)).round()),
            version: member.version.clone(),
            ..NodeRow::default()
        }
    };
    members.into_iter().map(row).collect()
}

/// The digest that most active members have. Ties go to the first member, so that all nodes flag
/// the same members as drifting.
fn majority_digest<'a>(members: &[&'a Member]) -> Option<&'a str> {
    let mut counts: HashMap<&str, (usize, Reverse<usize>)> = HashMap::new();
    let alive =
        members.iter().filter(|member| ["alive", "suspect"].contains(&member.state.as_str()));
    for (index, member) in alive.filter(|member| !member.config_digest.is_empty()).enumerate() {
        counts.entry(&member.config_digest).or_insert((0, Reverse(index))).0 += 1;
    }
    counts.into_iter().max_by_key(|(_, rank)| *rank).map(|(digest, _)| digest)
}

fn certificates(parts: &[(String, &NodePart)], now: f64) -> Vec<CertificateRow> {
    let mut rows: BTreeMap<(u64, &str, &str), CertificateRow> = BTreeMap::new();
    for (node, part) in parts {
        for status in &part.certificates {
            let key = (status.expires_s as u64, status.name.as_str(), status.serial.as_str());
            let row = rows.entry(key).or_insert_with(|| CertificateRow {
                status: status.clone(),
                left_s: status.expires_s - now,
                nodes: Vec::new(),
            });
            row.nodes.push(node.clone());
        }
    }
    rows.into_values().collect()
}

#[cfg(test)]
mod tests;
