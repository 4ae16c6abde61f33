use super::*;
use crate::admin::api_types::{Requests, Route};
use crate::admin::fake::FakeNode;
use crate::admin::overview::history::Totals;
use crate::admin::overview::history::backends::BackendReport;
use crate::admin::overview::verdict::Level;
use crate::admin::overview::{DownBackend, Fault, MetricsCoverage};

/// 23 December 2026.
const NOW: u64 = 1_798_000_000_000;

fn busy() -> Views {
    let FakeNode { status, members, rules, backends, limits, bans, .. } = FakeNode::busy();
    Views { status, members, rules, backends, limits, bans }
}

/// A healthy cluster of two nodes.
fn healthy() -> Views {
    let mut views = busy();
    views.members.members.truncate(2);
    views.members.members[1].config_digest = views.members.members[0].config_digest.clone();
    views.backends.backends.truncate(1);
    views
}

fn answer(node: &str, part: NodePart) -> Answer {
    Answer { node: node.into(), part: Ok(part) }
}

fn web(limit: Option<usize>) -> Subject {
    Subject { rule: "web".into(), route: None, limit }
}

fn part(rate: f64) -> NodePart {
    let traffic = |rate| Traffic { rate, errors: rate / 100.0, ..Traffic::default() };
    NodePart {
        traffic: vec![(web(None), traffic(rate)), (web(Some(0)), traffic(rate * 2.0))],
        active: [("web".to_owned(), 5)].into(),
        ..NodePart::default()
    }
}

fn problems(overview: &Overview) -> Vec<&str> {
    overview.verdict.problems.iter().map(|problem| problem.text.as_str()).collect()
}

#[test]
fn node_reports_are_summed() {
    let overview = joined(&healthy(), &[answer("n1", part(10.0)), answer("n2", part(30.0))], NOW);
    let (rule, limit) = (&overview.rules[0], &overview.limits[0]);
    assert_eq!(
        (rule.rate, rule.active, limit.admitted, limit.refused),
        (40.0, Some(10), 80.0, 0.8)
    );
    assert_eq!(overview.verdict.text, "Healthy: 2 nodes, 1 backend, 40 connections/s");
    assert_eq!(overview.verdict.level, Level::Good);
}

/// A node that served `count` requests in one step, a quarter of them with a 5xx status. All of them
/// fall into the latency bucket `bucket`.
fn http_part(count: u64, bucket: usize) -> NodePart {
    let statuses = [0, count / 4 * 3, 0, 0, count / 4];
    let times = vec![(bucket, count)].into();
    let totals = Totals { count, errors: count / 4, statuses, times, ..Totals::default() };
    let pools = [("web".to_owned(), vec![("10.0.0.7:8081".to_owned(), totals)])].into();
    let report = BackendReport { steps: 1, pools, truncated: false };
    let (_, _, traffic) = report.rates().next().unwrap();
    let route = Subject { route: Some("api".into()), ..web(None) };
    let traffic = vec![(web(None), traffic.clone()), (route, traffic)];
    NodePart { traffic, backends: Some(report), ..NodePart::default() }
}

#[test]
fn backend_traffic_and_status_classes_add_up_across_nodes() {
    // Bucket 16 ends at 10 ms, and bucket 23 at 100 ms.
    let answers = [answer("n1", http_part(72, 16)), answer("n2", http_part(8, 23))];
    let overview = joined(&busy(), &answers, NOW);
    let statuses = BTreeMap::from([("2xx".to_owned(), 30.0), ("5xx".to_owned(), 10.0)]);
    let [used, idle] = &overview.backends[..] else { panic!("{:?}", overview.backends) };
    assert_eq!((used.rate, used.errors, &used.statuses), (Some(40.0), Some(10.0), &statuses));
    assert!(used.p50.unwrap() <= 10.0 && used.p99.unwrap() > 75.0, "{used:?}");
    assert_eq!((idle.rate, idle.p50), (Some(0.0), None));
    assert_eq!(overview.rules[0].statuses, statuses);
    let rates: Vec<_> = overview.nodes.iter().map(|node| node.request_rate).collect();
    assert_eq!(rates, [Some(36.0), Some(4.0), None], "routes are not counted twice");
}

#[test]
fn an_older_peer_contributes_rates_but_no_backend_metrics() {
    let released = r#"{"connections": 1, "traffic": [
        [{"rule": "web", "route": null, "limit": null},
         {"rate": 5.0, "errors": 0.0, "up": 0.0, "down": 0.0, "times": [[16, 30]]}],
        [{"rule": "db", "route": null, "limit": null},
         {"rate": 2.0, "errors": 0.5, "up": 0.0, "down": 0.0, "times": []}]]}"#;
    let older = answer("n2", serde_json::from_str(released).unwrap());
    let overview = joined(&healthy(), &[answer("n1", http_part(8, 16)), older], NOW);
    let [new, old] = &overview.nodes[..] else { panic!("{:?}", overview.nodes) };
    assert_eq!(new.metrics, Some(MetricsCoverage::Full));
    assert_eq!(old.metrics, Some(MetricsCoverage::Basic));
    assert_eq!((old.request_rate, old.connection_rate), (Some(5.0), Some(2.0)));
    assert_eq!((overview.rules[0].rate, overview.backends[0].rate), (9.0, Some(4.0)));
}

#[test]
fn long_queue_waits_are_reported_and_per_node_limits_are_summed() {
    let full = |shared, waiting, longest_wait_s| {
        let full = Fullness { active: 7, limit: Some(10), shared, waiting, longest_wait_s };
        NodePart { fullness: vec![(web(None), full)], ..part(0.0) }
    };
    let of_both = |shared, longest| {
        let answers = [answer("n1", full(shared, 2, 0.2)), answer("n2", full(shared, 3, longest))];
        joined(&healthy(), &answers, NOW)
    };
    let overview = of_both(false, 0.5);
    let rule = &overview.rules[0];
    assert_eq!((rule.limit, rule.waiting, rule.longest_wait_s), (Some(20), 5, 0.5));
    assert_eq!(rule.active, Some(10), "counts all connections, not only limited ones");
    assert_eq!(problems(&overview), [""; 0], "a short wait is not a problem");
    let overview = of_both(true, 4.0);
    assert_eq!(overview.rules[0].limit, Some(10));
    assert_eq!(problems(&overview), ["Rule web is queuing clients at a concurrency limit"]);
    assert_eq!(overview.verdict.problems[0].since_s, Some(4.0));
}

#[test]
fn problems_are_ordered_by_severity() {
    let overview = joined(&busy(), &[answer("n1", part(1.0)), answer("n2", part(1.0))], NOW);
    assert_eq!(problems(&overview)[0], "Node n3 has failed");
    assert!(problems(&overview).contains(&"Node n2 has a different configuration"));
    assert!(
        problems(&overview).iter().any(|text| text.starts_with("Backend 10.0.0.8:8081 is down"))
    );
    assert_eq!(overview.verdict.level, Level::Bad);
    assert!(overview.verdict.text.starts_with("3 problems. Node n3"), "{:?}", overview.verdict);
    assert_eq!(overview.verdict.problems[0].since_s, Some(2.0));
}

#[test]
fn draining_the_last_backend_is_an_outage() {
    let mut views = healthy();
    views.backends.backends[0].state = "drain".into();
    let overview = joined(&views, &[], NOW);
    assert_eq!(overview.verdict.level, Level::Bad);
    assert!(problems(&overview)[0].starts_with("No backend available for web: all"));
}

#[test]
fn a_failed_group_is_not_an_outage_while_another_serves_the_route() {
    let mut views = healthy();
    let first = views.backends.backends[0].clone();
    let name = format!("{}#2", first.rule);
    let down = Backend { rule: name.clone(), state: "down".into(), ..first.clone() };
    views.backends.backends.push(down);
    let level = |views: &Views| joined(views, &[], NOW).verdict.problems[0].level;
    let route = |weight| Route {
        name: "a".into(),
        requests: Requests::default(),
        groups: [(first.rule.clone(), weight), (name.clone(), 1)].into(),
    };
    views.rules.rules[0].routes = vec![route(9)];
    let overview = joined(&views, &[], NOW);
    assert!(problems(&overview).iter().any(|text| text.contains(" in web#2")), "{overview:?}");
    assert_eq!(level(&views), Level::Warn);
    views.rules.rules[0].routes = vec![route(0)];
    assert_eq!(level(&views), Level::Bad, "the first gets no requests");
}

#[test]
fn unresponsive_and_unready_nodes_show_a_reason() {
    let silent = Answer { node: "n2".into(), part: Err("runs an older version".into()) };
    let overview = joined(&healthy(), &[answer("n1", part(1.0)), silent], NOW);
    assert_eq!(overview.nodes[1].why.as_deref(), Some("runs an older version"));
    assert!(overview.nodes[1].ready && overview.verdict.level == Level::Warn);
    assert_eq!(problems(&overview), ["No metrics from node n2: runs an older version"]);

    let draining = NodePart { not_ready: vec!["draining".into()], ..part(0.0) };
    let (text, help) = ("the file is refused".into(), "TidegateConfigRefused".into());
    let faults = vec![Fault { text, help, since: Some(NOW as f64 / 1000.0 - 60.0) }];
    let refused = NodePart { faults, ..part(0.0) };
    let overview = joined(&healthy(), &[answer("n1", refused), answer("n2", draining)], NOW);
    let expected = ["Node n1: the file is refused", "Node n2 is not ready: draining"];
    assert_eq!(problems(&overview), expected);
    assert_eq!(overview.verdict.problems[0].since_s, Some(60.0));
}

#[test]
fn a_drained_backend_shows_the_time_and_node_of_the_override() {
    let mut views = busy();
    views.backends.backends[1].state = "drain".into();
    views.status.overlay[0].since = time::rfc3339(NOW - 600_000);
    let overview = joined(&views, &[], NOW);
    let row = &overview.backends[1];
    assert_eq!((row.since_s, row.why.as_deref()), (Some(600.0), Some("override issued on n2")));
}

#[test]
fn every_node_gives_the_same_reason_for_a_backend_that_is_down() {
    let mut views = busy();
    let backend = &mut views.backends.backends[1];
    backend.last_check = "by n1, n2".into();
    let (rule, address) = (backend.rule.clone(), backend.address.clone());
    let found = |why: &str| {
        let down = DownBackend { rule: rule.clone(), address: address.clone(), why: why.into() };
        NodePart { down: vec![down], ..part(0.0) }
    };
    let mut answers = [answer("n10", found("refused")), answer("n2", found("no answer"))];
    let reason = |answers: &[Answer]| joined(&views, answers, NOW).backends[1].why.clone();
    assert_eq!(reason(&answers).as_deref(), Some("no answer"));
    answers.reverse();
    assert_eq!(reason(&answers).as_deref(), Some("no answer"));
}

#[test]
fn drift_starts_with_the_later_configuration() {
    let mut views = busy();
    views.members.members.truncate(2);
    let runs = |since| NodePart { config_since: Some(since), ..part(0.0) };
    let differs = |first, second| {
        let overview =
            joined(&views, &[answer("n1", runs(first)), answer("n2", runs(second))], NOW);
        overview.nodes.iter().map(|node| node.drift_since).collect::<Vec<_>>()
    };
    assert_eq!(differs(5.0, 9.0), [None, Some(9.0)]);
    assert_eq!(differs(9.0, 5.0), [None, Some(9.0)]);
}

#[test]
fn one_certificate_of_two_nodes_is_one_row() {
    let certificates = busy().status.certificates;
    let own = NodePart { certificates, ..NodePart::default() };
    let overview = joined(&healthy(), &[answer("n1", own.clone()), answer("n2", own)], NOW);
    let [row] = &overview.certificates[..] else { panic!("{:?}", overview.certificates) };
    assert_eq!((row.nodes.len(), row.left_s), (2, 761_600.0));
    assert!(problems(&overview)[0].starts_with("TLS certificate example.com: expires"));
}

#[test]
fn a_standalone_node_has_a_row() {
    let views = Views { members: Members::default(), ..healthy() };
    let overview = joined(&views, &[answer("n1", part(1.0))], NOW);
    assert_eq!((overview.nodes.len(), overview.nodes[0].own), (1, true));
}
