//! Converts the overview and the events into the table rows of each view.

use crate::admin::api_types::{Ban, Event};
use crate::admin::humanize::{self, count, seconds};
use crate::admin::limited_clients::LimitedClient;
use crate::admin::overview::verdict::{LONG_WAIT_S, Level};
use crate::admin::overview::{BackendRow, CertificateRow, LimitRow, NodeRow, Overview, RuleRow};

use super::rows::Align::{Number, Text};
use super::rows::{Cell, Row, Sort, Subject, Table, decimal, integer, part, sorted, time};
use super::view::View;

/// The rows of `view`.
pub(super) fn table(
    overview: &Overview,
    events: &[Event],
    view: View,
    sort: Option<Sort>,
) -> Table {
    let (head, rows): (&[_], Vec<Row>) = match view {
        View::Rules => (
            &[
                ("RULE", Text),
                ("RATE/s", Number),
                ("ERRORS/s", Number),
                ("p50 ms", Number),
                ("p99 ms", Number),
                ("OPEN", Number),
                ("BACKENDS", Number),
                ("IN Mbit/s", Number),
                ("OUT Mbit/s", Number),
            ],
            overview.rules.iter().map(rule).collect(),
        ),
        View::Backends => (
            &[
                ("RULE", Text),
                ("BACKEND", Text),
                ("STATE", Text),
                ("FOR", Number),
                ("VOTES", Number),
                ("CHECK ms", Number),
                ("OPEN", Number),
                ("WEIGHT", Number),
                ("LAST CHECK", Text),
            ],
            overview.backends.iter().map(backend).collect(),
        ),
        View::Limits => (
            &[
                ("RULE", Text),
                ("COUNTS", Text),
                ("ALLOWED", Number),
                ("ADMITTED/s", Number),
                ("REJECTED/s", Number),
            ],
            overview.limits.iter().map(limit).collect(),
        ),
        View::Clients => (
            &[
                ("CLIENT", Text),
                ("LIMIT", Text),
                ("REJECTED 5m", Number),
                ("LAST", Number),
                ("COUNTS", Text),
                ("NODES", Text),
            ],
            overview.clients.iter().map(client).collect(),
        ),
        View::Nodes => (
            &[
                ("NODE", Text),
                ("STATE", Text),
                ("FOR", Number),
                ("RTT ms", Number),
                ("OPEN", Number),
                ("CONFIG", Text),
                ("ADDRESS", Text),
                ("VERSION", Text),
                ("REASON", Text),
            ],
            overview.nodes.iter().map(node).collect(),
        ),
        View::Events => (
            &[("TIME (UTC)", Text), ("EVENT", Text), ("SEEN BY", Text)],
            events.iter().map(event).collect(),
        ),
        View::Bans => (
            &[("CLIENT", Text), ("LEFT", Number), ("BY", Text), ("SINCE", Text)],
            overview.bans.iter().map(ban).collect(),
        ),
        View::Certificates => (
            &[("NAME", Text), ("LEFT", Number), ("KIND", Text), ("FILE", Text)],
            overview.certificates.iter().map(certificate).collect(),
        ),
    };
    Table { head, rows: sorted(rows, view, sort) }
}

fn rule(rule: &RuleRow) -> Row {
    let name = match rule.route.as_deref() {
        None => rule.rule.clone(),
        Some("") => "  (own backends)".to_owned(),
        Some(route) => format!("  {route}"),
    };
    let mbit = |bytes: f64| decimal(bytes * 8.0 / 1e6);
    let level = match rule {
        RuleRow { backends_up: 0, backends_total: 1.., .. } => Level::Bad,
        RuleRow { errors, longest_wait_s, .. }
            if *errors > 0.0 || *longest_wait_s >= LONG_WAIT_S =>
        {
            Level::Warn
        }
        _ if rule.backends_up < rule.backends_total => Level::Warn,
        _ => Level::Good,
    };
    let of_route = rule.route.is_some();
    Row {
        cells: vec![
            name.into(),
            decimal(rule.rate),
            decimal(rule.errors),
            decimal(rule.p50),
            decimal(rule.p99),
            open(rule),
            if of_route { Cell::default() } else { part(rule.backends_up, rule.backends_total) },
            mbit(rule.up),
            mbit(rule.down),
        ],
        level,
        below: of_route,
        subject: Subject::Nothing,
    }
}

/// Formats open connections and their limit as `87/100`, or with a queue as `100/100, 12 queued
/// 3s`.
fn open(rule: &RuleRow) -> Cell {
    let mut open = integer(rule.active);
    if rule.active.is_none() {
        open.text.clear();
    }
    if let Some(limit) = rule.limit {
        open.text += &format!("/{}", count(limit));
    }
    if rule.waiting > 0 {
        let comma = if open.text.is_empty() { "" } else { ", " };
        open.text += &format!("{comma}{} queued", count(rule.waiting));
        if rule.longest_wait_s >= LONG_WAIT_S {
            open.text += &format!(" {}", seconds(rule.longest_wait_s));
        }
    }
    open
}

fn backend(backend: &BackendRow) -> Row {
    let up = backend.votes.values().filter(|vote| *vote == "up").count();
    Row {
        cells: vec![
            (&backend.rule).into(),
            (&backend.address).into(),
            (&backend.state).into(),
            time(backend.since_s),
            part(up, backend.votes.len()),
            decimal(backend.latency_ms),
            integer(backend.active),
            integer(u64::from(backend.weight)),
            backend.why.as_ref().unwrap_or(&backend.check).into(),
        ],
        level: match backend.state.as_str() {
            "up" => Level::Good,
            "drain" => Level::Warn,
            _ => Level::Bad,
        },
        below: false,
        subject: Subject::Backend {
            rule: backend.rule.clone(),
            address: backend.address.clone(),
            name: backend.name.clone(),
            weight: backend.weight,
        },
    }
}

fn limit(limit: &LimitRow) -> Row {
    let counts =
        if limit.per_node { format!("{}, per node", limit.counts) } else { limit.counts.clone() };
    let allowed = humanize::limit(&limit.allowed_text, limit.allowed);
    Row {
        cells: vec![
            (&limit.rule).into(),
            counts.into(),
            Cell { value: Some(limit.allowed), ..Cell::from(allowed) },
            decimal(limit.admitted),
            decimal(limit.refused),
        ],
        level: if limit.refused > 0.0 { Level::Warn } else { Level::Good },
        ..Row::default()
    }
}

fn client(client: &LimitedClient) -> Row {
    let nodes: Vec<&str> = client.nodes.keys().map(String::as_str).collect();
    let address = client.by == "address";
    Row {
        cells: vec![
            (&client.client).into(),
            (&client.limit).into(),
            integer(client.refused_5m),
            time(client.last_s),
            (&client.counts).into(),
            nodes.join(", ").into(),
        ],
        subject: if address { Subject::Client(client.client.clone()) } else { Subject::Nothing },
        ..Row::default()
    }
}

fn node(node: &NodeRow) -> Row {
    let state = if node.ready || node.state != "alive" { node.state.as_str() } else { "not ready" };
    let config: String = node.config.chars().take(8).collect();
    Row {
        cells: vec![
            (&node.name).into(),
            state.to_owned().into(),
            time(node.since_s),
            decimal(node.round_trip_ms),
            integer(node.connections),
            if node.drift { format!("{config} differs from most common") } else { config }.into(),
            (&node.address).into(),
            (&node.version).into(),
            node.why.clone().unwrap_or_default().into(),
        ],
        level: match node.state.as_str() {
            "failed" | "suspect" => Level::Bad,
            "left" => Level::Good,
            "alive" if node.ready && !node.drift => Level::Good,
            _ => Level::Warn,
        },
        ..Row::default()
    }
}

/// Formats the time in UTC as `12-23 03:04:05`. It includes the date, because the latest event may
/// be a day old.
pub(super) fn when(event: &Event) -> String {
    event.time.get(5..19).unwrap_or(&event.time).replace('T', " ")
}

fn event(event: &Event) -> Row {
    Row {
        cells: vec![when(event).into(), (&event.text).into(), event.seen_by.join(", ").into()],
        level: event_level(&event.kind),
        ..Row::default()
    }
}

/// Events are warnings at most, because the problem may have been resolved since.
pub(super) fn event_level(kind: &str) -> Level {
    match kind {
        "node_failed"
        | "backend_down"
        | "backend_ejected"
        | "circuit_opened"
        | "config_refused"
        | "certificate_expiring" => Level::Warn,
        _ => Level::Good,
    }
}

fn ban(ban: &Ban) -> Row {
    let left = ban.left_s.map_or_else(|| "permanent".to_owned(), seconds);
    let value = ban.left_s.or(Some(f64::INFINITY));
    Row {
        cells: vec![
            (&ban.client).into(),
            Cell { text: left, value },
            (&ban.by).into(),
            (&ban.since).into(),
        ],
        subject: Subject::Ban(ban.client.clone()),
        ..Row::default()
    }
}

fn certificate(certificate: &CertificateRow) -> Row {
    let status = &certificate.status;
    let left =
        if certificate.left_s > 0.0 { seconds(certificate.left_s) } else { "expired".to_owned() };
    Row {
        cells: vec![
            (&status.name).into(),
            Cell { text: left, value: Some(certificate.left_s) },
            status.kind.replace('_', " ").into(),
            (&status.file).into(),
        ],
        level: match &status.trouble {
            None => Level::Good,
            Some(_) if certificate.left_s > 0.0 => Level::Warn,
            Some(_) => Level::Bad,
        },
        ..Row::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_cells(table: &Table) -> Vec<&str> {
        table.rows.iter().map(|row| &*row.cells[0].text).collect()
    }

    #[test]
    fn nodes_sort_naturally_with_failed_nodes_first() {
        let node = |name: &str, state: &str, open| NodeRow {
            name: name.into(),
            state: state.into(),
            ready: true,
            connections: open,
            ..NodeRow::default()
        };
        let nodes = vec![
            node("lb-10", "alive", Some(5)),
            node("lb-2", "alive", Some(70)),
            node("lb-3", "failed", None),
            node("lb-1", "alive", Some(6)),
        ];
        let overview = Overview { nodes, ..Overview::default() };
        let sorted = |sort| table(&overview, &[], View::Nodes, sort);
        assert_eq!(first_cells(&sorted(None)), ["lb-3", "lb-1", "lb-2", "lb-10"]);
        let open = Sort { column: 4, reversed: false };
        assert_eq!(first_cells(&sorted(Some(open))), ["lb-2", "lb-1", "lb-10", "lb-3"]);
        let back = Sort { reversed: true, ..open };
        assert_eq!(first_cells(&sorted(Some(back))), ["lb-3", "lb-10", "lb-1", "lb-2"]);
    }

    #[test]
    fn open_column_shows_the_queue_when_it_is_not_empty() {
        let full = RuleRow { active: Some(99), ..RuleRow::default() };
        let text = |row: &RuleRow| rule(row).cells[5].text.clone();
        assert_eq!(text(&full), "99");
        let mut full = RuleRow { limit: Some(100), ..full };
        assert_eq!(text(&full), "99/100");
        (full.waiting, full.longest_wait_s) = (12, 3.0);
        assert_eq!((text(&full), rule(&full).level), ("99/100, 12 queued 3s".into(), Level::Warn));
        let route = RuleRow { route: Some("api".into()), waiting: 1, ..RuleRow::default() };
        assert_eq!(text(&route), "1 queued");
    }

    #[test]
    fn a_limit_is_shown_as_written_and_sorted_by_its_rate() {
        let row =
            LimitRow { allowed: 1.0, allowed_text: "60 per minute".into(), ..LimitRow::default() };
        let cell = limit(&row).cells.swap_remove(2);
        assert_eq!((&*cell.text, cell.value), ("60 per minute", Some(1.0)));
    }

    #[test]
    fn routes_stay_below_their_rule() {
        let row = |rule: &str, route: Option<&str>, rate: f64| RuleRow {
            rule: rule.into(),
            route: route.map(str::to_owned),
            rate,
            ..RuleRow::default()
        };
        let rules = vec![
            row("b", None, 3.0),
            row("b", Some("x"), 1.0),
            row("b", Some("y"), 2.0),
            row("a", None, 9.0),
        ];
        let overview = Overview { rules, ..Overview::default() };
        let sorted = |sort| table(&overview, &[], View::Rules, sort);
        assert_eq!(first_cells(&sorted(None)), ["a", "b", "  x", "  y"]);
        let least = Sort { column: 1, reversed: true };
        assert_eq!(first_cells(&sorted(Some(least))), ["b", "  x", "  y", "a"]);
    }
}
