//! Random sites respond like the flat routes in which every inherited setting is written out.

use std::collections::{BTreeMap, BTreeSet};

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::site::Site;
use crate::node::http::raw_http::{header, send_text, status};

const PARENT_MATCHES: [&str; 3] = ["host: a.test", "host: '*.test'", "query: { site: c }"];
const NESTED_MATCHES: [&str; 7] = [
    "path_prefix: /a",
    "path_prefix: /a/b",
    "path: /a",
    "path_regex: 'x$'",
    "method: PUT",
    "path_prefix: /a, headers: { x-beta: '1' }",
    "path_prefix: /c, client: 127.0.0.2",
];
const ACTIONS: [&str; 5] =
    ["APP", "APP", "APP", "respond: 410", "redirect: 'https://b.test{path}'"];
const RATE_LIMIT: &str = "{ limit: 4, window: 24h, key: rule }";

/// The settings of one route.
#[derive(Clone, Default)]
struct Route {
    name: String,
    conditions: Vec<&'static str>,
    /// The YAML of each setting that replaces the parent's, by topic.
    replacing: BTreeMap<&'static str, String>,
    denied: Vec<String>,
    headers: BTreeMap<&'static str, String>,
    /// The routes whose rate limit applies.
    limits: Vec<String>,
}

impl Route {
    /// The route sets `auth` if it has a `users` file.
    fn random(
        name: String,
        condition: &'static str,
        users: Option<&str>,
        rng: &mut StdRng,
    ) -> Route {
        let mut route = Route { conditions: vec![condition], ..Route::default() };
        if let Some(users) = users {
            let auth = format!("auth: {{ basic: '{users}', exempt: [127.0.0.1, 127.0.0.2] }}");
            route
                .replacing
                .insert("auth", pick(&[auth.as_str(), "auth: { enabled: false }"], rng).to_owned());
        }
        for (topic, choices) in [
            ("action", &ACTIONS[..]),
            ("body", &["http: { max_body: 1 }", "http: { max_body: 1KiB }"][..]),
            ("cors", &["cors: { origins: ['https://o.test'] }", "cors: false"][..]),
            ("cost", &["cost: 1", "cost: 2"][..]),
        ] {
            if rng.random_bool(0.35) {
                route.replacing.insert(topic, pick(choices, rng).to_owned());
            }
        }
        if rng.random_bool(0.3) {
            route.denied.push(format!("127.0.0.{}", rng.random_range(1..=3)));
        }
        if rng.random_bool(0.3) {
            route.limits.push(name.clone());
        }
        route.headers.insert(pick(&["x-one", "x-two"], rng), name.clone());
        Route { name, ..route }
    }

    /// This route with the settings of `nested` applied.
    fn merged(&self, nested: Route) -> Route {
        let mut flat = Route { name: nested.name, ..self.clone() };
        flat.conditions.extend(nested.conditions);
        flat.replacing.extend(nested.replacing);
        flat.denied.extend(nested.denied);
        flat.headers.extend(nested.headers);
        flat.limits.extend(nested.limits);
        flat
    }

    /// The route's keys as YAML. Flat routes need named limits to share their counters.
    fn keys(&self, is_flat: bool) -> String {
        let mut keys = Vec::from_iter(self.replacing.values().cloned());
        keys.push(format!("name: {}, match: {{ {} }}", self.name, self.conditions.join(", ")));
        keys.push(format!("response_headers: {{ set: {:?} }}", self.headers));
        // A route must state its own `access` if it outranks a route that has one.
        if self.denied.is_empty() {
            keys.push("access: { allow: [0.0.0.0/0, '::/0'] }".to_owned());
        } else {
            keys.push(format!("access: {{ deny: {:?} }}", self.denied));
        }
        match (self.limits.is_empty(), is_flat) {
            (true, _) => {}
            (false, true) => keys.push(format!("use_limits: {:?}", self.limits)),
            (false, false) => keys.push(format!("rate_limit: {RATE_LIMIT}")),
        }
        keys.join(", ")
    }
}

/// The keys of a rule with nested routes, and of its flat equivalent.
fn random_rules(users: &str, rng: &mut StdRng) -> [String; 2] {
    let (mut sites, mut flat) = (Vec::new(), Vec::new());
    for (i, condition) in PARENT_MATCHES.into_iter().enumerate() {
        let mut parent = Route::random(format!("s{i}"), condition, Some(users), rng);
        parent.replacing.entry("action").or_insert_with(|| "APP".to_owned());
        flat.push(parent.clone());
        let mut nested = String::new();
        // A nested route may inherit `auth` only if no other nested route has its own.
        let users = rng.random_bool(0.4).then_some(users);
        for (j, condition) in NESTED_MATCHES.into_iter().enumerate() {
            if rng.random_bool(0.6) {
                let route = Route::random(format!("s{i}r{j}"), condition, users, rng);
                nested += &format!("{{ {} }}, ", route.keys(false));
                flat.push(parent.merged(route));
            }
        }
        sites.push(format!("{{ {}, routes: [{nested}] }}", parent.keys(false)));
    }
    let limits = Vec::from_iter(flat.iter().map(|route| format!("{}: {RATE_LIMIT}", route.name)));
    let routes = Vec::from_iter(flat.iter().map(|route| format!("{{ {} }}", route.keys(true))));
    [
        format!("routes: [{}]", sites.join(", ")),
        format!("shared_limits: {{ {} }}, routes: [{}]", limits.join(", "), routes.join(", ")),
    ]
}

fn random_request(rng: &mut StdRng) -> String {
    format!(
        "{} {}{} HTTP/1.1\r\nHost: {}\r\nX-Beta: {}\r\nOrigin: https://o.test\r\n\
         Access-Control-Request-Method: GET\r\nConnection: close\r\nContent-Length: {}",
        pick(&["GET", "GET", "PUT", "OPTIONS"], rng),
        pick(&["/", "/a", "/a/1", "/a/b", "/a/x", "/c", "/A/b", "/a;p/b"], rng),
        pick(&["", "?site=c"], rng),
        pick(&["a.test", "b.test", "other"], rng),
        pick(&["0", "1"], rng),
        pick(&["0\r\n\r\n", "2\r\n\r\nhi"], rng),
    )
}

fn pick<'c>(choices: &[&'c str], rng: &mut StdRng) -> &'c str {
    choices.choose(rng).copied().unwrap()
}

fn outcome(response: &str) -> (u16, [Option<&str>; 5]) {
    let names = ["x-one", "x-two", "location", "got-target", "access-control-allow-origin"];
    (status(response), names.map(|name| header(response, name)))
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_routes_respond_like_their_flat_equivalent() {
    let users = tempfile::NamedTempFile::new().unwrap();
    let entry = "alice:$2y$05$ZFIUaeNmdKoVqKJ8OAckKOf78W0m47df7TmhCG.UyH5.h2SmNSiZq\n";
    std::fs::write(users.path(), entry).unwrap();
    let mut statuses = BTreeSet::new();
    for seed in 0..16 {
        let mut rng = StdRng::seed_from_u64(seed);
        let rules = random_rules(users.path().to_str().unwrap(), &mut rng);
        let (nested, flat) = (Site::start(&rules[0]).await, Site::start(&rules[1]).await);
        for _ in 0..80 {
            let (request, client) = (random_request(&mut rng), rng.random_range(1..=3));
            let actual = send_text(&nested.node, client, &request).await;
            let expected = send_text(&flat.node, client, &request).await;
            assert_eq!(
                outcome(&actual),
                outcome(&expected),
                "seed {seed}, client {client}\n{request}\n{}",
                rules[0]
            );
            statuses.insert(status(&actual));
        }
    }
    // Each setting has decided at least one request.
    assert_eq!(Vec::from_iter(statuses), [200, 204, 308, 400, 401, 403, 404, 410, 413, 429]);
}
