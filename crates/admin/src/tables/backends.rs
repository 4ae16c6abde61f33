//! Backends and their HTTP requests.

use super::layout::{Table, Width};
use super::requests::render_requests;
use crate::api_types::{Backend, Backends, DiscoveredService};
use crate::humanize;

/// The position of the column that appears if any backend has a zone.
const ZONE_COLUMN: usize = 2;

/// `tidegate backends`.
pub fn render_backends(view: &Backends, width: Width) -> String {
    if view.backends.is_empty() && view.services.is_empty() {
        return "no backends\n".to_owned();
    }
    let mut header = vec![
        "RULE",
        "ADDRESS",
        "STATE",
        ">FOR",
        ">WEIGHT",
        ">ACTIVE",
        ">CLUSTER",
        ">TOTAL",
        ">FAILED",
        "VOTES",
        "~LAST CHECK",
    ];
    let has_zones = view.backends.iter().any(|backend| backend.zone.is_some());
    if has_zones {
        header.insert(ZONE_COLUMN, "ZONE");
    }
    let mut table = Table::new(&header);
    for backend in &view.backends {
        let has_hostname = backend.name != backend.address && !backend.name.is_empty();
        let address = address_cell(backend, has_hostname.then_some(&*backend.name));
        let up = backend.votes.values().filter(|vote| *vote == "up").count();
        let mut row = vec![
            backend.rule.clone(),
            address,
            if backend.backup {
                format!("{}, backup", backend.state)
            } else {
                backend.state.clone()
            },
            seconds_in_state(backend).map_or("-".into(), humanize::seconds),
            backend.weight.to_string(),
            humanize::count(backend.active),
            humanize::count(backend.cluster_active),
            humanize::count(backend.connections),
            humanize::count(backend.connect_failures),
            if backend.votes.is_empty() {
                "-".into()
            } else {
                format!("{up}/{} up", backend.votes.len())
            },
            state_details(backend),
        ];
        if has_zones {
            row.insert(
                ZONE_COLUMN,
                backend.zone.as_deref().unwrap_or("-").escape_debug().to_string(),
            );
        }
        table.rows.push(row);
    }
    let mut text = table.render(width);
    let with_requests = view.backends.iter().filter_map(|backend| {
        let requests = backend.requests.as_ref().filter(|requests| requests.requests > 0)?;
        Some((vec![backend.rule.clone(), address_cell(backend, None)], requests))
    });
    let mut with_requests = with_requests.peekable();
    if with_requests.peek().is_some() {
        text.push('\n');
        text.push_str(&render_requests(&["RULE", "ADDRESS"], with_requests, width));
    }
    if !view.services.is_empty() {
        text.push('\n');
        text.push_str(&render_services(&view.services, width));
    }
    text
}

fn render_services(services: &[DiscoveredService], width: Width) -> String {
    let mut table = Table::new(&["SERVICE", ">INSTANCES", ">IGNORED", ">AGE", "~PROBLEM"]);
    for service in services {
        table.rows.push(vec![
            service.name.clone(),
            humanize::count(service.instances),
            humanize::count(service.ignored),
            service.age_s.map_or("-".into(), humanize::seconds),
            service.problem.clone().unwrap_or_else(|| "-".into()),
        ]);
    }
    table.render(width)
}

/// The address, followed by the backend's name and `hostname` in parentheses.
fn address_cell(backend: &Backend, hostname: Option<&str>) -> String {
    let names: Vec<&str> = backend.label.as_deref().into_iter().chain(hostname).collect();
    match names.is_empty() {
        true => backend.address.clone(),
        false => format!("{} ({})", backend.address, names.join(", ")),
    }
}

/// The reason for an open circuit or an ejection, or else the result of the last health check,
/// after a note if the backend is full.
fn state_details(backend: &Backend) -> String {
    if let Some(reason) = backend.circuit.as_ref().and_then(|circuit| circuit.reason.as_ref()) {
        return format!("circuit open: {reason}");
    }
    match backend.shown_ejection() {
        Some(ejection) if ejection.keeps_clients => {
            format!("ejected (keeps sessions): {}", ejection.reason)
        }
        Some(ejection) => format!("ejected: {}", ejection.reason),
        None => match backend.limit {
            Some(limit) if backend.active >= u64::from(limit) => {
                format!("full (limit {limit}); {}", backend.last_check)
            }
            _ => backend.last_check.clone(),
        },
    }
}

/// Returns the seconds since the backend was ejected or its circuit opened, or else since its health
/// checks reached the current state.
fn seconds_in_state(backend: &Backend) -> Option<f64> {
    if let Some(ejection) = backend.shown_ejection() {
        return Some(ejection.since_s);
    }
    if let Some(open) = backend.circuit.as_ref().and_then(|circuit| circuit.open_s) {
        return Some(open);
    }
    backend.time_in_state(if backend.state == "standby" { "up" } else { &backend.state })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api_types::{CheckResult, Circuit, Ejection, Latency, Requests};
    use crate::fake::FakeNode;

    #[test]
    fn renders_backends() {
        let expected = "\
RULE  ADDRESS        STATE   FOR  WEIGHT  ACTIVE  CLUSTER  TOTAL  FAILED  VOTES   LAST CHECK
web   10.0.0.7:8081  up     2m5s       1       7       21    600       0  2/2 up  connected
web   10.0.0.8:8081  down   2m5s       1       0        0    600       4  1/2 up  connection refused
";
        assert_eq!(render_backends(&FakeNode::sample().backends, None), expected);
    }

    #[test]
    fn full_backend_shows_its_limit() {
        let mut backend = FakeNode::sample().backends.backends.remove(0);
        backend.limit = Some(7);
        assert_eq!(state_details(&backend), "full (limit 7); connected");
    }

    #[test]
    fn zones_add_a_column() {
        let mut view = FakeNode::sample().backends;
        view.backends[0].zone = Some("eu\n1a".into());
        let text = render_backends(&view, None);
        let cells: Vec<_> =
            text.lines().filter_map(|line| line.split_whitespace().nth(2)).collect();
        assert_eq!(cells, ["ZONE", "eu\\n1a", "-"]);
    }

    #[test]
    fn time_in_state_follows_the_majority_of_nodes() {
        const TEN_DAYS: f64 = 864_000.0;
        // Each result is one node's (seconds since the last change, number of changes).
        for (scenario, state, results, expected) in [
            (
                "one node missed the recovery between two outages",
                "down",
                &[(10.0, 4), (11.0, 4), (400.0, 2)][..],
                11.0,
            ),
            ("one node has been partitioned for an hour", "down", &[(10.0, 2), (3600.0, 2)], 10.0),
            ("two nodes restarted", "up", &[(300.0, 1), (240.0, 1), (TEN_DAYS, 2)], TEN_DAYS),
            ("one node was partitioned a minute ago", "up", &[(60.0, 3), (TEN_DAYS, 1)], TEN_DAYS),
            (
                "the same with three nodes",
                "up",
                &[(60.0, 3), (TEN_DAYS, 1), (TEN_DAYS + 1.0, 1)],
                TEN_DAYS + 1.0,
            ),
            ("all nodes restarted", "up", &[(60.0, 1), (50.0, 1)], 60.0),
        ] {
            let mut backend = FakeNode::sample().backends.backends.remove(0);
            let named_result = |(node, (since_s, seq)): (u64, &(f64, u64))| {
                let (verdict, latency_ms) = (state.to_owned(), None);
                let result =
                    CheckResult { verdict, since_s: *since_s, streak: 3, latency_ms, seq: *seq };
                (format!("n{node}"), result)
            };
            backend.opinions = (1..).zip(results).map(named_result).collect();
            backend.state = state.to_owned();
            assert_eq!(seconds_in_state(&backend), Some(expected), "{scenario}");
        }
    }

    #[test]
    fn open_circuit_shows_reason_and_duration() {
        let mut view = FakeNode::sample().backends;
        view.backends[1].state = "ejected".into();
        view.backends[1].circuit = Some(Circuit {
            state: "half_open".into(),
            reason: Some("status 500, 5 in a row".into()),
            open_s: Some(12.0),
        });
        let text = render_backends(&view, None);
        let line = text.lines().last().unwrap();
        assert!(line.contains("  ejected ") && line.contains("  12s "), "{line}");
        assert!(line.ends_with("circuit open: status 500, 5 in a row"), "{line}");
    }

    #[test]
    fn ejection_shows_reason_and_duration() {
        let mut view = FakeNode::sample().backends;
        view.backends[1].state = "ejected".into();
        view.backends[1].ejection =
            Some(Ejection { reason: "requests failed".into(), since_s: 12.0, keeps_clients: true });
        let text = render_backends(&view, None);
        assert!(
            text.contains("  12s ")
                && text.ends_with("ejected (keeps sessions): requests failed\n"),
            "{text}"
        );
        view.backends[1].ejection.as_mut().unwrap().keeps_clients = false;
        assert!(render_backends(&view, None).ends_with("ejected: requests failed\n"));
    }

    #[test]
    fn renders_request_counters_below_the_backends() {
        let mut view = FakeNode::sample().backends;
        assert!(!render_backends(&view, None).contains("REQUESTS"));
        let latency_ms = Latency { p50: Some(1.25), p99: Some(20.0) };
        let requests = Requests { requests: 1_200, errors: 3, latency_ms, ..Requests::default() };
        view.backends[0].requests = Some(requests);
        view.backends[1].requests = Some(Requests::default());
        let output = render_backends(&view, None);
        let address = &view.backends[0].address;
        let expected = format!(
            "\
RULE  ADDRESS        REQUESTS  ERRORS     P50      P99
web   {address}      1200       3  1.2 ms  20.0 ms
"
        );
        assert_eq!(output.split_once("\n\n").unwrap().1, expected);
    }

    #[test]
    fn narrow_terminal_truncates_only_descriptions() {
        let mut fake = FakeNode::sample();
        let [rule, name] =
            ["a-rule-with-quite-a-long-name", "backend-with-a-name.of.some.internal.zone:8081"];
        for backend in &mut fake.backends.backends {
            (backend.rule, backend.name) = (rule.into(), name.into());
            backend.last_check = "connection refused, ".repeat(8) + "again";
        }
        let leading_columns = format!("{rule}  10.0.0.7:8081 ({name})  up");
        let widest = |text: &str| text.lines().map(|line| line.chars().count()).max();
        let untruncated = render_backends(&fake.backends, None);
        assert!(
            untruncated.contains(&leading_columns) && !untruncated.contains('…'),
            "{untruncated}"
        );
        assert_eq!(render_backends(&fake.backends, widest(&untruncated)), untruncated);
        let output = render_backends(&fake.backends, Some(200));
        assert!(
            output.contains(&leading_columns) && output.contains("connection refused, connec"),
            "{output}"
        );
        assert_eq!(widest(&output), Some(200));
        let narrow = render_backends(&fake.backends, Some(40));
        assert!(narrow.contains(&leading_columns) && narrow.contains("  connect…\n"), "{narrow}");
    }
}
