//! Joins what the asked node knows of the cluster with what each node says of itself.

mod rates;

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

use super::history::{Subject, Traffic, short};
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

/// Limited clients that are shown, and that each node tells of.
pub const MOST_CLIENTS: usize = 50;

/// What the asked node shows by the other paths of the API.
#[derive(Clone, Debug, Default)]
pub struct Views {
    /// Itself.
    pub status: Status,
    /// The cluster's members; none where there is no cluster.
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

/// The answer of a node, by its name.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// Its name.
    pub node: String,
    /// What it says of itself, or why it said nothing.
    pub part: Result<NodePart, String>,
}

/// The overview, judged. `now` is in milliseconds since 1970.
pub fn joined(views: &Views, answers: &[Answer], now: u64) -> Overview {
    let now = now as f64 / 1000.0;
    let mut parts: Vec<(String, &NodePart)> = answers
        .iter()
        .filter_map(|answer| Some((answer.node.clone(), answer.part.as_ref().ok()?)))
        .collect();
    // The asked one is no better than the others: all say the same.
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

/// The plots of all nodes together.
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

/// The subjects of `limits`, in their order: a rule may have several.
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
            rate: short(now.rate),
            errors: short(now.errors),
            failing_since: now.failing_since,
            p50: p50.map(short),
            p99: p99.map(short),
            active: full.limit.map(|_| full.active),
            limit: full.limit,
            waiting: full.waiting,
            longest_wait_s: short(full.longest_wait_s),
            up: short(now.up),
            down: short(now.down),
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
        // A rule with a single way says all in its own row.
        if rule.routes.len() > 1 {
            let routes = rule.routes.iter().map(|route| row(&rule.name, Some(&route.name)));
            rows.extend(routes.map(|route| RuleRow { protocol: protocol.clone(), ..route }));
        }
    }
    rows
}

fn backends(views: &Views, parts: &[(String, &NodePart)], now: f64) -> Vec<BackendRow> {
    // Of nodes that check the same backend, the first one's words.
    let mut found: HashMap<(&str, &str), &str> = HashMap::new();
    for down in parts.iter().flat_map(|(_, part)| &part.down) {
        found.entry((&down.rule, &down.address)).or_insert(&down.why);
    }
    let orders: HashMap<(&str, &str, &str), &BackendOverride> = views
        .status
        .overlay
        .iter()
        .filter(|order| order.idle.is_none())
        .map(|order| ((&*order.rule, &*order.backend, &*order.act), order))
        .collect();
    let row = |backend: &Backend| {
        let own = backend.opinions.get(&views.status.node);
        // No result in a row says what the verdict says: the last one was another.
        let wavers = own.is_some_and(|own| own.verdict == "up" && own.streak == 0);
        let said = &backend.last_check;
        let found = match &*backend.state {
            "down" => found.get(&(&*backend.rule, &*backend.address)).copied().map(str::to_owned),
            "ejected" => Some("too many failed connections or requests".to_owned()),
            "up" if wavers => Some(format!("last health check failed: {said}")),
            _ => None,
        };
        let act = if backend.state == "drain" { "drain" } else { "weight" };
        // One address of a name may be drained by itself.
        let ordered = |by: &str| orders.get(&(&*backend.rule, by, act)).copied();
        let order = ordered(&backend.name).or_else(|| ordered(&backend.address));
        self::backend(backend, found, order, now)
    };
    views.backends.backends.iter().map(row).collect()
}

/// `found`: what is wrong by its checks. `order`: what drained it, or gave it its weight.
fn backend(
    backend: &Backend,
    found: Option<String>,
    order: Option<&BackendOverride>,
    now: f64,
) -> BackendRow {
    let verdict = if backend.state == "up" { "up" } else { "down" };
    let agreeing = || backend.opinions.values().filter(|opinion| opinion.verdict == verdict);
    let open = backend.circuit.as_ref().filter(|circuit| circuit.state != "closed");
    let idle = order.filter(|_| backend.state == "drain" || backend.weight == 0);
    let (passed, why) = match (idle, open) {
        (Some(order), _) => {
            let since = time::of_rfc3339(&order.since).map(|ms| now - ms as f64 / 1000.0);
            (since, Some(format!("override issued on {}", order.by)))
        }
        (None, Some(circuit)) => (circuit.open_s, circuit.reason.clone().or(found)),
        (None, None) => {
            let last = || (backend.state == "down").then(|| backend.last_check.clone());
            (None, found.or_else(last))
        }
    };
    let passed = passed.or_else(|| backend.found_for(verdict));
    BackendRow {
        rule: backend.rule.clone(),
        address: backend.address.clone(),
        name: backend.name.clone(),
        state: backend.state.clone(),
        since: passed.map(|passed| (now - passed).round()),
        since_s: passed,
        why: why.filter(|why| !why.is_empty()),
        check: backend.last_check.clone(),
        latency_ms: agreeing().filter_map(|opinion| opinion.latency_ms).reduce(f64::min).map(short),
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
            admitted: short(now.rate),
            refused: short(now.errors),
        }
    };
    limits.iter().zip(limit_subjects(limits)).map(row).collect()
}

/// Those that are limited most, each with what all nodes know of it.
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
    // Without a cluster there is one node, and no member.
    let alone = Member {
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
        [] => std::slice::from_ref(&alone),
        members => members,
    };
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_by(|one, other| natural_order(&one.name, &other.name));
    let usual = usual_digest(&members);
    let since =
        |member: &Member| answers.get(member.name.as_str())?.part.as_ref().ok()?.config_since;
    // The first that ran it: others have started since then.
    let usual_since = members
        .iter()
        .filter(|member| Some(member.config_digest.as_str()) == usual)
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
            && usual.is_some_and(|usual| usual != member.config_digest);
        NodeRow {
            name: member.name.clone(),
            address: member.address.clone(),
            own: member.own,
            state: member.state.clone(),
            since: (now - member.since_s).round(),
            since_s: member.since_s,
            // Who only fails to answer may serve all the same.
            ready: !gone && not_ready.is_none(),
            why: not_ready.or_else(|| silent.filter(|_| !gone).map(str::to_owned)),
            connections: part.map(|part| part.connections),
            round_trip_ms: member.round_trip_ms,
            config: member.config_digest.clone(),
            drift,
            // The two differ since the later one came.
            drift_since: since(member)
                .filter(|_| drift)
                .map(|since| usual_since.map_or(since, |usual| usual.max(since)).round()),
            version: member.version.clone(),
            ..NodeRow::default()
        }
    };
    members.into_iter().map(row).collect()
}

/// The configuration that most members run; of two that as many run, that of the first member: every
/// node is to tell the same one apart.
fn usual_digest<'a>(members: &[&'a Member]) -> Option<&'a str> {
    let mut counts: HashMap<&str, (usize, Reverse<usize>)> = HashMap::new();
    let alive =
        members.iter().filter(|member| ["alive", "suspect"].contains(&member.state.as_str()));
    for (at, member) in alive.filter(|member| !member.config_digest.is_empty()).enumerate() {
        counts.entry(&member.config_digest).or_insert((0, Reverse(at))).0 += 1;
    }
    counts.into_iter().max_by_key(|(_, most)| *most).map(|(digest, _)| digest)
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
