use super::*;
use crate::api_types::{AbsentMember, MirrorComparison, Requests, Route};
use crate::fake::FakeNode;
use crate::overview::history::TrafficCounters;
use crate::overview::history::backends::BackendReport;
use crate::overview::{DownBackend, EjectedBackend, MetricsCoverage, UnusableBackend};
use crate::problems::{Problem, ProblemCode, Severity};

/// 23 December 2026.
const NOW: u64 = 1_798_000_000_000;

/// A cluster with one failed node, one node with a different configuration, and one backend down.
fn degraded_views() -> LocalViews {
    let FakeNode { status, members, rules, backends, limits, bans, .. } = FakeNode::sample();
    LocalViews { status, members, rules, backends, limits, bans, acme: Vec::new() }
}

/// A healthy cluster of two nodes.
fn healthy_views() -> LocalViews {
    let mut views = degraded_views();
    views.members.members.truncate(2);
    views.members.members[1].config_digest = views.members.members[0].config_digest.clone();
    views.backends.backends.truncate(1);
    views
}

fn response(node: &str, report: NodeReport) -> ReportResponse {
    ReportResponse { node: node.into(), report: Ok(report) }
}

fn web_key(limit: Option<usize>) -> SeriesKey {
    SeriesKey { rule: "web".into(), route: None, limit }
}

fn report_with_rate(rate: f64) -> NodeReport {
    let traffic = |rate| TrafficRates { rate, errors: rate / 100.0, ..TrafficRates::default() };
    NodeReport {
        traffic: vec![(web_key(None), traffic(rate)), (web_key(Some(0)), traffic(rate * 2.0))],
        active: [("web".to_owned(), 5)].into(),
        ..NodeReport::default()
    }
}

fn problem_texts(overview: &Overview) -> Vec<&str> {
    overview.verdict.problems.iter().map(|problem| problem.text.as_str()).collect()
}

#[test]
fn node_reports_are_summed() {
    let overview = build_overview(
        &healthy_views(),
        &[response("n1", report_with_rate(10.0)), response("n2", report_with_rate(30.0))],
        NOW,
    );
    let (rule, limit) = (&overview.rules[0], &overview.limits[0]);
    assert_eq!(
        (rule.rate, rule.active, limit.admitted, limit.refused),
        (40.0, Some(10), 80.0, 0.8)
    );
    assert_eq!(overview.verdict.text, "Healthy: 2 nodes, 1 backend, 40 connections/s");
    assert_eq!(overview.verdict.level, Severity::Good);
}

/// A node that served `count` requests in one step, a quarter of them with a 5xx status. All of them
/// fall into the latency bucket `bucket`.
fn http_report(count: u64, bucket: usize) -> NodeReport {
    let statuses = [0, count / 4 * 3, 0, 0, count / 4];
    let times = vec![(bucket, count)].into();
    let totals =
        TrafficCounters { count, errors: count / 4, statuses, times, ..TrafficCounters::default() };
    let pools = [("web".to_owned(), vec![("10.0.0.7:8081".to_owned(), totals)])].into();
    let report = BackendReport { steps: 1, pools, truncated: false };
    let (_, _, traffic) = report.rates().next().unwrap();
    let route = SeriesKey { route: Some("api".into()), ..web_key(None) };
    let traffic = vec![(web_key(None), traffic.clone()), (route, traffic)];
    NodeReport { traffic, backends: report, ..NodeReport::default() }
}

#[test]
fn backend_traffic_and_status_classes_add_up_across_nodes() {
    // Bucket 16 ends at 10 ms, and bucket 23 at 100 ms.
    let responses = [response("n1", http_report(72, 16)), response("n2", http_report(8, 23))];
    let overview = build_overview(&degraded_views(), &responses, NOW);
    let statuses = BTreeMap::from([("2xx".to_owned(), 30.0), ("5xx".to_owned(), 10.0)]);
    let [used, idle] = &overview.backends[..] else { panic!("{:?}", overview.backends) };
    assert_eq!((used.rate, used.errors, &used.statuses), (Some(40.0), Some(10.0), &statuses));
    assert!(used.p50.unwrap() <= 10.0 && used.p99.unwrap() > 75.0, "{used:?}");
    assert_eq!((idle.rate, idle.p50), (Some(0.0), None));
    assert_eq!(overview.rules[0].statuses, statuses);
    let rates: Vec<_> = overview.nodes.iter().map(|node| node.request_rate).collect();
    assert_eq!(overview.nodes[0].metrics, Some(MetricsCoverage::Full));
    assert_eq!(rates, [Some(36.0), Some(4.0), None], "routes are not counted twice");
}

#[test]
fn long_queue_waits_are_reported_and_per_node_limits_are_summed() {
    let queued_report = |shared, waiting, longest_wait_s| {
        let occupancy = Occupancy {
            active: 7,
            limit: Some(10),
            shared,
            waiting,
            longest_wait_s,
            priority_wait_s: None,
        };
        NodeReport { fullness: vec![(web_key(None), occupancy)], ..report_with_rate(0.0) }
    };
    let two_node_overview = |shared, longest| {
        let responses = [
            response("n1", queued_report(shared, 2, 0.2)),
            response("n2", queued_report(shared, 3, longest)),
        ];
        build_overview(&healthy_views(), &responses, NOW)
    };
    let overview = two_node_overview(false, 0.5);
    let rule = &overview.rules[0];
    assert_eq!((rule.limit, rule.waiting, rule.longest_wait_s), (Some(20), 5, 0.5));
    assert_eq!(rule.active, Some(10), "counts all connections, not only limited ones");
    assert_eq!(problem_texts(&overview), [""; 0], "a short wait is not a problem");
    let overview = two_node_overview(true, 4.0);
    assert_eq!(overview.rules[0].limit, Some(10));
    assert_eq!(problem_texts(&overview), ["Rule web is queuing clients at a concurrency limit"]);
    assert_eq!(overview.verdict.problems[0].since_s, Some(4.0));
}

#[test]
fn problems_are_ordered_by_severity() {
    let overview = build_overview(
        &degraded_views(),
        &[response("n1", report_with_rate(1.0)), response("n2", report_with_rate(1.0))],
        NOW,
    );
    assert_eq!(problem_texts(&overview)[0], "Node n3 has failed");
    assert!(problem_texts(&overview).contains(&"Node n2 has a different configuration"));
    assert!(
        problem_texts(&overview)
            .iter()
            .any(|text| text.starts_with("Backend 10.0.0.8:8081 is down"))
    );
    assert_eq!(overview.verdict.level, Severity::Bad);
    assert!(overview.verdict.text.starts_with("3 problems. Node n3"), "{:?}", overview.verdict);
    assert_eq!(overview.verdict.problems[0].since_s, Some(2.0));
}

#[test]
fn draining_the_last_backend_is_an_outage() {
    let mut views = healthy_views();
    views.backends.backends[0].state = "drain".into();
    let overview = build_overview(&views, &[], NOW);
    assert_eq!(overview.verdict.level, Severity::Bad);
    assert!(problem_texts(&overview)[0].starts_with("No backend available for web: all"));
}

#[test]
fn failed_group_is_no_outage_if_another_group_serves() {
    let mut views = healthy_views();
    let first = views.backends.backends[0].clone();
    let name = format!("{}#2", first.rule);
    let down = Backend { rule: name.clone(), state: "down".into(), ..first.clone() };
    views.backends.backends.push(down);
    let level = |views: &LocalViews| build_overview(views, &[], NOW).verdict.problems[0].level;
    let route = |weight| Route {
        hosts: Vec::new(),
        mirror: None,
        upstreams: Vec::new(),
        name: "a".into(),
        requests: Requests::default(),
        groups: [(first.rule.clone(), weight), (name.clone(), 1)].into(),
    };
    views.rules.rules[0].routes = vec![route(9)];
    let overview = build_overview(&views, &[], NOW);
    assert!(problem_texts(&overview).iter().any(|text| text.contains(" in web#2")), "{overview:?}");
    assert_eq!(level(&views), Severity::Warn);
    views.rules.rules[0].routes = vec![route(0)];
    assert_eq!(level(&views), Severity::Bad, "the healthy group has weight 0");

    let mirror = Some(Box::new(MirrorComparison { pool: name.clone(), ..Default::default() }));
    views.rules.rules[0].routes = vec![Route { mirror, groups: BTreeMap::new(), ..route(1) }];
    assert_eq!(level(&views), Severity::Warn, "the failed pool is a mirror");
}

#[test]
fn unresponsive_and_unready_nodes_show_a_reason() {
    let unresponsive = ReportResponse { node: "n2".into(), report: Err("did not respond".into()) };
    let overview = build_overview(
        &healthy_views(),
        &[response("n1", report_with_rate(1.0)), unresponsive],
        NOW,
    );
    assert_eq!(overview.nodes[1].why.as_deref(), Some("did not respond"));
    assert!(overview.nodes[1].ready && overview.verdict.level == Severity::Warn);
    assert_eq!(problem_texts(&overview), ["No metrics from node n2: did not respond"]);

    let draining = NodeReport { not_ready: vec!["draining".into()], ..report_with_rate(0.0) };
    let rejected =
        Problem::new(ProblemCode::ConfigRejected, Severity::Bad, "the file is refused".into());
    let node_problems = vec![rejected.starting_at(Some(NOW as f64 / 1000.0 - 60.0))];
    let misconfigured = NodeReport { faults: node_problems, ..report_with_rate(0.0) };
    let overview = build_overview(
        &healthy_views(),
        &[response("n1", misconfigured), response("n2", draining)],
        NOW,
    );
    let codes = Vec::from_iter(overview.verdict.problems.iter().map(|problem| problem.code));
    assert_eq!(codes, [ProblemCode::ConfigRejected, ProblemCode::NodeDraining]);
    let expected = ["Node n1: the file is refused", "Node n2 is not ready: draining"];
    assert_eq!(problem_texts(&overview), expected);
    assert_eq!(overview.verdict.problems[0].since_s, Some(60.0));
}

/// The reports of two nodes that both have the problem `text` with the backends `names`.
fn both_report(text: &str, names: &[&str]) -> [ReportResponse; 2] {
    let backends = names.iter().map(|name| (*name).to_owned()).collect();
    let faults = vec![Problem {
        backends,
        ..Problem::new(ProblemCode::DnsLookupFailed, Severity::Bad, text.into())
    }];
    ["n1", "n2"]
        .map(|node| response(node, NodeReport { faults: faults.clone(), ..NodeReport::default() }))
}

#[test]
fn equal_problems_of_nodes_are_merged_except_for_webhooks() {
    let mut responses = both_report("rejected: line 3", &[]);
    let overview = build_overview(&healthy_views(), &responses, NOW);
    assert_eq!(problem_texts(&overview), ["Nodes n1, n2: rejected: line 3"]);
    assert_eq!(overview.verdict.problems[0].seen_by, ["n1", "n2"]);
    let itemized = build_overview_with(&healthy_views(), &responses, Listing::Itemized, NOW);
    assert_eq!(itemized.verdict.problems.len(), 2);

    responses[1] = both_report("rejected: line 4", &[])[1].clone();
    let overview = build_overview(&healthy_views(), &responses, NOW);
    assert_eq!(problem_texts(&overview), ["Nodes n1, n2: rejected: line 3 (on n1)"]);
    assert_eq!(overview.verdict.problems[0].details, ["On n2: rejected: line 4"]);

    responses[1] = both_report("rejected: line 3", &[])[1].clone();
    responses[1].report.as_mut().unwrap().faults[0].subject = "other".into();
    assert_eq!(build_overview(&healthy_views(), &responses, NOW).verdict.problems.len(), 2);

    let report = NodeReport { not_ready: vec!["no rules".into()], ..NodeReport::default() };
    let responses = ["n1", "n2"].map(|node| response(node, report.clone()));
    let overview = build_overview(&healthy_views(), &responses, NOW);
    assert_eq!(problem_texts(&overview), ["Nodes n1, n2 are not ready: no rules"]);
}

#[test]
fn dns_failure_is_a_detail_only_if_all_its_backends_are_down() {
    let mut views = healthy_views();
    views.backends = degraded_views().backends;
    views.backends.backends[0].name = "up:80".into();
    views.backends.backends[1].name = "down:80".into();
    let overview = build_overview(&views, &both_report("no address", &["down:80"]), NOW);
    let [problem] = &overview.verdict.problems[..] else { panic!("{:?}", overview.verdict) };
    assert_eq!((problem.level, &*problem.section), (Severity::Warn, "backends"));
    assert_eq!(problem.details, ["no address"]);
    assert_eq!(problem.seen_by, ["n1", "n2"]);

    let mut expired = views.clone();
    expired.backends.backends[1].address = "down:80".into();
    expired.backends.backends[1].last_check = "no address".into();
    let reports = both_report("DNS lookup failed: backend down:80: no address", &["down:80"]);
    let problems = build_overview(&expired, &reports, NOW).verdict.problems;
    assert!(matches!(&problems[..], [only] if only.details.is_empty()), "{problems:?}");

    let overview = build_overview(&views, &both_report("no address", &["down:80", "up:80"]), NOW);
    assert_eq!(overview.verdict.problems.len(), 2, "another name has a working backend");
    views.backends.backends[0].name = "down:80".into();
    let overview = build_overview(&views, &both_report("no address", &["down:80"]), NOW);
    assert_eq!(overview.verdict.problems.len(), 2, "the name has a working address");
}

#[test]
fn error_rate_during_an_outage_is_no_separate_problem() {
    let views = healthy_views();
    let mut overview = build_overview(&views, &both_report("", &[]), NOW);
    let rule = RuleRow { failing_ratio: Some(1.0), ..overview.rules[0].clone() };
    let route = RuleRow { route: Some("api".into()), upstreams: Vec::new(), ..rule.clone() };
    let mut sections = |rules: &[RuleRow], pool: &str, state: &str| {
        overview.rules = rules.to_vec();
        (overview.backends[0].rule, overview.backends[0].state) = (pool.into(), state.into());
        let summary = summarize(&overview, &[], &[], Listing::Condensed, 0.0);
        Vec::from_iter(summary.problems.into_iter().map(|problem| problem.section))
    };
    let unserved = RuleRow { backends_up: 0, backends_total: 1, ..rule.clone() };
    assert_eq!(sections(&[unserved], "web", "down"), ["backends"]);
    let rows = [rule, route];
    assert_eq!(sections(&rows, "web/api", "down"), ["backends"]);
    assert_eq!(sections(&rows, "web/api", "up"), ["rules"]);
    assert_eq!(sections(&rows, "web/other", "down"), ["backends", "rules"]);
}

#[test]
fn healthy_summary_has_no_zero_rates() {
    let text = |report: NodeReport| {
        let responses = [response("n1", report), response("n2", NodeReport::default())];
        build_overview(&healthy_views(), &responses, NOW).verdict.text
    };
    assert_eq!(text(report_with_rate(0.0)), "Healthy: 2 nodes, 1 backend, 5 open connections");
    assert_eq!(text(NodeReport::default()), "Healthy: 2 nodes, 1 backend");
}

#[test]
fn overload_is_one_warning_whichever_nodes_report_it() {
    let report = |text: &str, age_s: f64| {
        let since = Some(NOW as f64 / 1000.0 - age_s);
        let overloads = vec![
            Problem::described(ProblemCode::Overload, "Rule web is overloaded", text)
                .starting_at(since),
        ];
        NodeReport { overloads, ..report_with_rate(0.0) }
    };
    let first = response("n1", report("limit", 5.0));
    let second = response("n2", report("queue", 9.0));
    let responses = [first, second];
    for (responses, age_s) in [(&responses[..], 9.0), (&responses[..1], 5.0)] {
        let overview = build_overview(&healthy_views(), responses, NOW);
        let problems =
            overview.verdict.problems.iter().filter(|problem| problem.section == "rules");
        let problems =
            Vec::from_iter(problems.map(|problem| (&*problem.key, problem.level, problem.since_s)));
        assert_eq!(problems, [("overload/Rule web is overloaded", Severity::Warn, Some(age_s))]);
    }
}

#[test]
fn drained_backend_shows_override_time_and_node() {
    let mut views = degraded_views();
    views.backends.backends[1].state = "drain".into();
    views.status.overlay[0].since = time::rfc3339(NOW - 600_000);
    let overview = build_overview(&views, &[], NOW);
    let row = &overview.backends[1];
    assert_eq!((row.since_s, row.why.as_deref()), (Some(600.0), Some("override issued on n2")));
}

#[test]
fn ejection_on_another_node_is_shown_but_is_no_outage() {
    let mut views = degraded_views();
    let mut ejected = Vec::new();
    for backend in &mut views.backends.backends {
        backend.state = "up".into();
        let (rule, address) = (backend.rule.clone(), backend.address.clone());
        ejected.push(EjectedBackend { rule, address, reason: "errors".into(), since_s: 7.0 });
    }
    let first_row = |ejected: &[EjectedBackend]| {
        let report = NodeReport { ejected: ejected.to_vec(), ..report_with_rate(0.0) };
        build_overview(&views, &[response("n2", report)], NOW).backends.remove(0)
    };
    let row = first_row(&ejected[..1]);
    assert_eq!((&*row.state, row.since_s), ("ejected", Some(7.0)));
    assert_eq!(row.why.as_deref(), Some("errors (on n2)"));
    assert_eq!(first_row(&ejected).state, "up");
}

#[test]
fn down_reason_is_independent_of_response_order() {
    let mut views = degraded_views();
    let backend = &mut views.backends.backends[1];
    backend.last_check = "by n1, n2".into();
    let (rule, address) = (backend.rule.clone(), backend.address.clone());
    let down_report = |failure: &str| {
        let down =
            DownBackend { rule: rule.clone(), address: address.clone(), why: failure.into() };
        NodeReport { down: vec![down], ..report_with_rate(0.0) }
    };
    let mut responses =
        [response("n10", down_report("refused")), response("n2", down_report("no answer"))];
    let reason = |responses: &[ReportResponse]| {
        build_overview(&views, responses, NOW).backends[1].why.clone()
    };
    assert_eq!(reason(&responses).as_deref(), Some("no answer"));
    responses.reverse();
    assert_eq!(reason(&responses).as_deref(), Some("no answer"));
}

/// Two nodes run different configurations. The second is flagged as drifting since the later of the
/// two load times, whichever node that time belongs to.
#[test]
fn drift_starts_with_the_later_configuration() {
    let mut views = degraded_views();
    views.members.members.truncate(2);
    let loaded_at = |since| NodeReport { config_since: Some(since), ..report_with_rate(0.0) };
    let drift_times = |first, second| {
        let overview = build_overview(
            &views,
            &[response("n1", loaded_at(first)), response("n2", loaded_at(second))],
            NOW,
        );
        overview.nodes.iter().map(|node| node.drift_since).collect::<Vec<_>>()
    };
    assert_eq!(drift_times(5.0, 9.0), [None, Some(9.0)]);
    assert_eq!(drift_times(9.0, 5.0), [None, Some(9.0)]);
}

#[test]
fn digests_are_compared_only_within_a_version() {
    let mut views = degraded_views();
    let template = views.members.members[1].clone();
    let nodes = [("1", "a"), ("1", "a"), ("1", "a"), ("2", "b"), ("2", "b"), ("2", "a")];
    views.members.members =
        Vec::from_iter(nodes.iter().enumerate().map(|(i, (version, digest))| {
            let mut member = template.clone();
            (member.name, member.own) = (format!("n{i}"), i == 3);
            (member.version, member.config_digest) = (version.to_string(), digest.to_string());
            member
        }));
    let rows = build_overview(&views, &[], NOW).nodes;
    assert_eq!(Vec::from_iter(rows.iter().filter(|row| row.drift).map(|row| &row.name)), ["n5"]);
    assert_eq!(Vec::from_iter(views.members.drifting_peers().map(|peer| &peer.name)), ["n5"]);
}

#[test]
fn shared_certificate_is_listed_once() {
    let certificates = degraded_views().status.certificates;
    let report = NodeReport { certificates, ..NodeReport::default() };
    let overview = build_overview(
        &healthy_views(),
        &[response("n1", report.clone()), response("n2", report)],
        NOW,
    );
    let [row] = &overview.certificates[..] else { panic!("{:?}", overview.certificates) };
    assert_eq!((row.nodes.len(), row.left_s), (2, 761_600.0));
    assert!(problem_texts(&overview)[0].starts_with("TLS certificate example.com: expires"));
}

#[test]
fn standalone_node_has_a_row() {
    let views = LocalViews { members: Members::default(), ..healthy_views() };
    let overview = build_overview(&views, &[response("n1", report_with_rate(1.0))], NOW);
    assert_eq!((overview.nodes.len(), overview.nodes[0].own), (1, true));
}

#[test]
fn many_acme_names_produce_few_problems_and_failing_names_come_first() {
    use crate::api::certificates::fixtures::{describe, failing, issued};

    let status = |index: u32| {
        let status = issued(&format!("n{index}.test"));
        if index < 1200 { status } else { failing(status, "<b>no</b>") }
    };
    let mut views =
        LocalViews { acme: describe((0..1500).map(status).collect(), 1), ..LocalViews::default() };
    views.status.acme = crate::api::certificates::acme_status(&views.acme);
    let overview = build_overview(&views, &[], 0);
    assert_eq!(overview.acme_certificates.len(), MAX_ACME_ROWS);
    assert!(overview.acme_certificates[..300].iter().all(|row| row.error.is_some()));
    let problems = overview.verdict.problems.iter();
    let problems: Vec<_> = problems.filter(|problem| problem.section == "certificates").collect();
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert!(problem.text.ends_with("297 more failed. The error for n1200.test: <b>no</b>"));
}

#[test]
fn errors_that_clients_see_precede_a_failed_node() {
    let mut report = report_with_rate(100.0);
    report.traffic[0].1.errors = 5.0;
    let overview = build_overview(&degraded_views(), &[response("n1", report)], NOW);
    let expected = ["Rule web has an error rate of 5%", "Node n3 has failed"];
    assert_eq!(problem_texts(&overview)[..2], expected);
    assert_eq!(overview.verdict.level, Severity::Bad);
}

#[test]
fn absent_peer_is_a_problem_unless_it_reboots_or_is_in_maintenance() {
    let responses = ["n1", "n2"].map(|node| response(node, NodeReport::default()));
    for (since_s, maintenance, ending) in [
        (60.0, false, "1 backend"),
        (900.0, false, "Node n3 is expected, but is absent"),
        (900.0, true, "1 backend; in maintenance: n3"),
    ] {
        let mut views = healthy_views();
        let (name, address) = ("n3".into(), "10.0.0.3:9090".into());
        views.members.absent.push(AbsentMember { name, address, since_s, maintenance });
        let text = build_overview(&views, &responses, NOW).verdict.text;
        assert!(text.ends_with(ending), "{text}");
    }
}

/// The backend problems on n1, if n2 sends `report`.
fn backend_problems(views: &LocalViews, report: NodeReport, listing: Listing) -> Vec<Problem> {
    let responses = [response("n1", NodeReport::default()), response("n2", report)];
    let mut problems = build_overview_with(views, &responses, listing, NOW).verdict.problems;
    problems.retain(|problem| problem.section == "backends");
    problems
}

fn keys(problems: &[Problem]) -> Vec<&str> {
    problems.iter().map(|problem| problem.key.as_str()).collect()
}

/// A cluster whose pool `web` has the backends `a:1` and `b:1` in these states on n1.
fn views_with_states(states: [&str; 2]) -> LocalViews {
    let mut views = healthy_views();
    let template = views.backends.backends.remove(0);
    for (address, state) in ["a:1", "b:1"].into_iter().zip(states) {
        let (name, address) = (address.into(), address.into());
        views.backends.backends.push(Backend {
            name,
            address,
            state: state.into(),
            ..template.clone()
        });
    }
    views
}

fn reports_down(addresses: &[&str]) -> NodeReport {
    let down = addresses.iter().map(|address| DownBackend {
        rule: "web".into(),
        address: (*address).into(),
        why: "refused".into(),
    });
    NodeReport { down: down.collect(), ..NodeReport::default() }
}

#[test]
fn backend_that_is_down_only_on_a_peer_is_a_problem() {
    let views = views_with_states(["up", "up"]);
    let problems = backend_problems(&views, reports_down(&["a:1"]), Listing::Condensed);
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!(problem.text, "Node n2: Backend a:1 is down in web (refused)");
    assert_eq!(
        (problem.identity(), problem.level),
        ((ProblemCode::BackendDown, "a:1"), Severity::Warn)
    );

    let outages = ["a:1", "b:1"].map(|address| UnusableBackend {
        rule: "web".into(),
        address: address.into(),
        state: "down".into(),
        why: "refused".into(),
    });
    let report = NodeReport { outages: outages.into(), ..reports_down(&["a:1", "b:1"]) };
    let problems = backend_problems(&views, report, Listing::Itemized);
    assert_eq!(keys(&problems), ["outage/web", "backend/a:1", "backend/b:1"]);
}

#[test]
fn failures_on_different_nodes_are_no_outage_and_shared_ones_are_listed_once() {
    let views = views_with_states(["down", "up"]);
    let problems = backend_problems(&views, reports_down(&["b:1"]), Listing::Itemized);
    assert_eq!(keys(&problems), ["backend/a:1", "backend/b:1"]);
    assert_eq!(backend_problems(&views, reports_down(&["a:1"]), Listing::Condensed).len(), 1);
}

#[test]
fn outage_on_a_peer_is_a_problem_whatever_its_cause() {
    for state in ["down", "ejected", "standby"] {
        let (rule, address) = ("web".into(), "elsewhere:1".into());
        let outages =
            vec![UnusableBackend { rule, address, state: state.into(), why: String::new() }];
        let report = NodeReport { outages, ..NodeReport::default() };
        let problems =
            backend_problems(&views_with_states(["up", "up"]), report, Listing::Condensed);
        let [problem] = &problems[..] else { panic!("{state}: {problems:?}") };
        assert_eq!(problem.identity(), (ProblemCode::NoBackend, "web"));
        assert_eq!(problem.seen_by, ["n2"]);
    }
}

#[test]
fn acme_problem_of_a_peer_is_listed() {
    let acme = vec![Problem::new(ProblemCode::AcmePlaceholder, Severity::Warn, "a.test".into())];
    let report = NodeReport { acme, ..NodeReport::default() };
    let responses = [response("n1", NodeReport::default()), response("n2", report)];
    let overview = build_overview(&healthy_views(), &responses, NOW);
    assert_eq!(problem_texts(&overview), ["ACME: Node n2: a.test"]);
}

#[test]
fn cause_that_affects_a_thousand_sites_is_one_problem() {
    let mut overview = build_overview(&healthy_views(), &[], NOW);
    overview.nodes.clear();
    let (rule, backend) = (overview.rules[0].clone(), overview.backends.remove(0));
    for site in 0..1000 {
        let route = Some(format!("s{site}"));
        overview.rules.push(RuleRow { route, failing_ratio: Some(1.0), ..rule.clone() });
        overview.backends.push(BackendRow { rule: format!("web/s{site}"), ..backend.clone() });
    }
    let problems =
        |overview: &Overview, listing| summarize(overview, &[], &[], listing, 0.0).problems;
    let text = "Routes web/s0, web/s1, web/s2 and 997 more have a high error rate";
    assert!(matches!(&problems(&overview, Listing::Condensed)[..], [only] if only.text == text));

    for backend in &mut overview.backends {
        (backend.address, backend.state) = ("a:1".into(), "down".into());
    }
    assert_eq!(problems(&overview, Listing::Condensed).len(), 1);
    let itemized = problems(&overview, Listing::Itemized);
    assert_eq!(keys(&itemized), ["outage/#many/a:1", "errors/web/#many", "backend/a:1"]);
    assert_eq!(itemized[0].merged_keys.len(), 1000);
}
