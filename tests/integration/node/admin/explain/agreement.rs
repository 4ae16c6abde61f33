//! Explanations agree with the data plane on random configurations and requests. `EXPLAIN_SEED`
//! selects other cases.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_config::OfflinePlan;
use tidegate_node::{ReloadOutcome, explain_offline};
use tidegate_proxy::explain::{Explanation, Verdict};

use super::{explain, named_backend};
use crate::node::http::raw_http::{header, send_text, status};
use crate::node::world::{TestNode, unique_host, wait_until};
use crate::support::backend::Backend;

const CONFIGURATIONS: usize = 30;
const REQUESTS: usize = 25;

// Each string lists alternatives, separated by `|`.
const RULE_KEYS: [&str; 5] = [
    "|backends: [@0]|upstream: app",
    "||cors: { origins: ['https://ui.test'], methods: [GET, PUT] }",
    "|||access: { deny: [127.0.0.3/32, 10.0.0.0/8] }",
    "||http: { path: normalize }",
    "|||||||require: { headers: { X-Edge: edge-edge-edge-edge } }",
];
const MATCH_KEYS: [&str; 5] = [
    "path_prefix: /|path_prefix: /a|path_prefix: [/a/b, /b]|path: /a|path_regex: '^/[ab]/'",
    "|||host: a.test|host: '*.test'|host: 'b.test:8001'",
    "||||method: GET|method: [PUT, HEAD]",
    "|||||headers: { X-Tenant: one }|headers: { X-Forwarded-Proto: https }",
    "|||||query: { v: '2' }|query: { v: { present: false } }",
];
const ROUTE_KEYS: [&str; 4] = [
    "respond: 418|redirect: '{scheme}://{host}/new{path}{query}'|backends: [@1], rewrite: /new|\
     upstream: app, request_headers: { set: { X-From: '{client}' }, remove: [X-Tenant] }|\
     backends: [@0, @1], sticky: { by: client }|\
     groups: [{ weight: 0, backends: [@0] }, { backends: [@1] }]|\
     groups: [{ backends: [@0] }, { backends: [@1] }], sticky: { by: 'header:X-Tenant' }",
    "||||access: { allow: [127.0.0.1/32, 10.0.0.0/8] }",
    "||||auth: { basic: DIR/users }",
    "|||rate_limit: { limit: 2, window: 30d }|\
     rate_limit: { key: 'header:X-Tenant', limit: 1, window: 30d }",
];
const URL_PARTS: [&str; 3] = [
    "http://a.test|http://A.Test.:8001|http://b.test:8001|http://other.example",
    "/|/a|/a|/a/|/a/b|/a/b/c|/ab|/b/x|/A/b|//a|/b/../a|/%61/b|/a%2Fb|/a;x/b|/x/..;/a|/../a|/%zz",
    "||?v=2|?v=%32&w",
];
const HEADERS: [&str; 5] = [
    "||X-Tenant: one|X-Tenant: two|X-Tenant: one\nX-Tenant: two",
    "|X-Forwarded-For: 10.1.1.1\nX-Forwarded-Proto: https",
    "|Origin: https://ui.test\nAccess-Control-Request-Method: PUT",
    "|Authorization: Basic YTpi",
    "|X-Edge: edge-edge-edge-edge",
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow without optimization"]
async fn explanations_agree_with_the_data_plane() {
    let seed = std::env::var("EXPLAIN_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut rng, dir) = (StdRng::seed_from_u64(seed), tempfile::tempdir().unwrap());
    fs::write(dir.path().join("users"), format!("a:{}\n", bcrypt::hash("b", 4).unwrap())).unwrap();
    let (host, backends) = (unique_host(), [named_backend("0").await, named_backend("1").await]);
    let config = |rng: &mut StdRng| loop {
        let text = random_config(rng)
            .replace("HOST", &host.to_string())
            .replace("@0", &format!("'{}'", backends[0].address))
            .replace("@1", &format!("'{}'", backends[1].address))
            .replace("DIR", dir.path().to_str().unwrap());
        match tidegate_config::parse(&text, "lb.yaml", dir.path()) {
            Ok(_) => break text,
            // Random routes often drop each other's protection.
            Err(errors) => assert!(errors.to_string().contains("bypasses"), "{errors}"),
        }
    };
    let node = TestNode::start(host, &config(&mut rng)).await;
    let mut cases = Vec::new();
    for _ in 0..CONFIGURATIONS {
        let text = config(&mut rng);
        assert_eq!(node.reload(&text).await, ReloadOutcome::Applied, "{text}");
        let file = OfflinePlan::load(&node.file).unwrap();
        for _ in 0..REQUESTS {
            let client = rng.random_range(1..=3);
            let request = random_request(&mut rng, client, cases.len());
            let head = request.parse().unwrap().1.head;
            let live = explain(&node, &request).await.explanation;
            let response = send_text(&node, client, &head).await;
            let context = format!("seed {seed}\n{text}\n{head}{live:#?}\n{response}");
            assert_response(&live, &response, &backends, &context);
            if live.reason != "rate_limited" {
                let offline = explain_offline(&file, &request).unwrap().explanation;
                assert_eq!((&offline.route, &offline.reason), (&live.route, &live.reason));
                assert_response(&offline, &response, &backends, &context);
            }
            if !response.is_empty() {
                cases.push((live, context));
            }
        }
    }
    assert_log(&dir.path().join("log"), &cases).await;
    let reasons: BTreeSet<_> = cases.iter().map(|(predicted, _)| &*predicted.reason).collect();
    let expected = "ok redirect no_route access_denied auth_required rate_limited ambiguous_path";
    assert!(expected.split(' ').all(|reason| reasons.contains(reason)), "{reasons:?}");
}

fn assert_response(predicted: &Explanation, response: &str, backends: &[Backend], context: &str) {
    let is_forwarded = predicted.action == Verdict::Forward;
    let expected_status = if is_forwarded { 200 } else { predicted.status.unwrap_or(0) };
    assert_eq!(status(response), expected_status, "{context}");
    assert_eq!(header(response, "Location"), predicted.location.as_deref(), "{context}");
    if !is_forwarded {
        return;
    }
    let mut received = header(response, "X-Head").unwrap().split('|');
    let target = received.next().unwrap().split(' ').nth(1);
    assert_eq!(target, predicted.backend_target.as_deref(), "{context}");
    assert_eq!(received.clone().count(), predicted.backend_headers.len(), "{context}");
    for (line, (name, value)) in received.zip(&predicted.backend_headers) {
        let is_masked = value.starts_with("(hidden") || value == "{request_id}";
        assert!(is_masked || line == format!("{name}: {value}"), "{line}\n{context}");
    }
    let index: usize = header(response, "X-Backend").unwrap().parse().unwrap();
    let address = backends[index].address.to_string();
    let is_predicted = predicted.groups.iter().any(|group| {
        group.share == 1.0
            && group.backends.iter().any(|backend| backend.address == address)
            && group.selected.as_ref().map_or(predicted.sticky.is_none(), |one| *one == address)
    });
    assert!(is_predicted, "{context}");
}

/// Compares the route and the reason of each case with the access log.
async fn assert_log(log: &Path, cases: &[(Explanation, String)]) {
    let read = || -> BTreeMap<usize, Value> {
        let text = fs::read_to_string(log).unwrap();
        let entries = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        entries.filter_map(|entry| Some((entry["case"].as_str()?.parse().ok()?, entry))).collect()
    };
    wait_until("all requests are logged", || async { read().len() == cases.len() }).await;
    for (entry, (predicted, context)) in read().values().zip(cases) {
        let route = entry["route"].as_str().unwrap_or_default();
        assert_eq!(route, predicted.route.as_deref().unwrap_or_default(), "{context}");
        assert_eq!(entry["reason"], predicted.reason, "{context}");
    }
}

fn random_config(rng: &mut StdRng) -> String {
    let matches: BTreeSet<_> = (0..5).map(|_| pick(rng, &MATCH_KEYS, ", ")).collect();
    let routes = matches.iter().enumerate().map(|(index, conditions)| {
        let keys = pick(rng, &ROUTE_KEYS, ", ");
        format!("      - {{ name: r{index}, match: {{ {conditions} }}, {keys} }}\n")
    });
    let routes: String = routes.collect();
    format!(
        "trusted_proxies: [127.0.0.2/32]
access_log: {{ output: DIR/log, format: json, add_fields: {{ case: '{{header:X-Case}}' }} }}
upstreams: [{{ name: app, backends: [@0, @1], health_check: {{ type: none }} }}]
rules:
  - listen: 'HOST:8001'
    protocol: http
    health_check: {{ type: none }}
    {}
    routes:
      - {{ name: exact, match: {{ path: /ab }}, backends: [@0] }}
{routes}",
        pick(rng, &RULE_KEYS, "\n    ")
    )
}

fn random_request(rng: &mut StdRng, client: u8, case: usize) -> ExplainRequest {
    let headers = format!("Connection: close\nX-Case: {case}\n{}", pick(rng, &HEADERS, "\n"));
    ExplainRequest {
        url: pick(rng, &URL_PARTS, ""),
        method: Some(pick(rng, &["GET|GET|GET|GET|HEAD|PUT|OPTIONS|OPTIONS|TRACE"], "")),
        headers: headers.lines().map(str::to_owned).collect(),
        client: Some([127, 0, 0, client].into()),
        ..ExplainRequest::default()
    }
}

/// Picks one alternative from each of `choices`, and joins those that are not empty.
fn pick(rng: &mut StdRng, choices: &[&str], separator: &str) -> String {
    let picked = choices.iter().filter_map(|alternatives| {
        let index = rng.random_range(0..alternatives.split('|').count());
        alternatives.split('|').nth(index).filter(|text| !text.is_empty())
    });
    Vec::from_iter(picked).join(separator)
}
