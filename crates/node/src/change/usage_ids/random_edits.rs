//! Makes random edits to random rules, and compares the usage with a model that follows every request.
//! `SIM_SEED=N` replays a run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tidegate_base::common::time;
use tidegate_cluster::limits::usage_file::{UsageFile, read_ids, restore_locally};
use tidegate_http::h1::request::parse_request;
use tidegate_http::message::head::{FieldStorage, HeadLimits};
use tidegate_limits::request_limits::{RequestLimit, period_secs};
use tidegate_limits::{Limiter, UsageSource as _};
use tidegate_proxy::Snapshot;

use crate::change::build::{self, RuleDeps, offline};

const RUNS: u64 = 10;
const EDITS: usize = 6;
const HOSTS: [&str; 4] = ["", "", "host: a.test", "host: '*.test'"];
const PATHS: [&str; 8] = [
    "",
    "path_prefix: /a",
    "path_prefix: /a/x",
    "path_prefix: /b",
    "path_prefix: [/a, /b]",
    "path: /a/x",
    "path_regex: '^/a/'",
    "path_regex: 'x$'",
];
const CONDITIONS: [&str; 6] =
    ["", "", "", "method: POST", "headers: { t: one }", "headers: { t: [one, two] }"];
const WINDOWS: [&[&str]; 5] = [&[], &["300d"], &["300d"], &["900d"], &["900d", "300d"]];
/// A path from each set that the patterns above can distinguish.
const REQUEST_PATHS: [&str; 10] =
    ["/", "/x", "/a", "/a/q", "/a/qx", "/a/x", "/a/x/q", "/a/x/x", "/b", "/b/x"];

#[derive(Clone)]
struct Route {
    name: usize,
    matches: [&'static str; 3],
    windows: &'static [&'static str],
    uses_shared: bool,
}

#[derive(Clone, Default)]
struct Rule {
    windows: &'static [&'static str],
    routes: Vec<Route>,
    /// Names are never used twice, so that the model can identify a limit by its name.
    last_name: usize,
}

impl Rule {
    fn edit(&mut self, random: &mut StdRng) {
        self.last_name += 1;
        let new = Route {
            name: self.last_name,
            matches: [&HOSTS[..], &PATHS, &CONDITIONS].map(|list| *list.choose(random).unwrap()),
            windows: WINDOWS.choose(random).unwrap(),
            uses_shared: random.random_ratio(1, 5),
        };
        if self.routes.len() < 3 {
            return self.routes.push(new);
        }
        let index = random.random_range(0..self.routes.len());
        let route = &mut self.routes[index];
        match random.random_range(0..9) {
            0 => self.routes.insert(index, new),
            1 => _ = self.routes.remove(index),
            2 => route.name = new.name,
            3 => route.matches[1] = new.matches[1],
            4 => route.matches = new.matches,
            5 => (route.windows, route.uses_shared) = (&[], !route.uses_shared),
            6 if self.windows.is_empty() => self.windows = std::mem::take(&mut route.windows),
            6 => self.windows = &[],
            7 => self.routes.swap(0, index),
            _ => {
                let part = Route { windows: route.windows, ..new };
                self.routes.push(part);
            }
        }
    }

    fn text(&self) -> String {
        let quota =
            |window: &str| format!("{{ type: fixed_window, limit: 9999, window: {window} }}");
        let limits =
            |windows: &[&str]| match Vec::from_iter(windows.iter().map(|window| quota(window))) {
                list if list.is_empty() => String::new(),
                list => format!("rate_limit: [{}], ", list.join(", ")),
            };
        let mut text = format!(
            "rules: [{{ name: web, listen: 8080, protocol: http, shared_limits: {{ all: {} }}, {}routes: [\n",
            quota("300d"),
            limits(self.windows),
        );
        for route in &self.routes {
            let parts = Vec::from_iter(route.matches.into_iter().filter(|part| !part.is_empty()));
            let matches =
                if parts.is_empty() { "path_prefix: /".to_owned() } else { parts.join(", ") };
            let shared = if route.uses_shared { "use_limits: [all], " } else { "" };
            let (name, limits) = (route.name, limits(route.windows));
            text += &format!(
                "  {{ name: r{name}, match: {{ {matches} }}, {limits}{shared}respond: 200 }},\n"
            );
        }
        text + "]}]\n"
    }
}

/// The name of a limit's list, and its period.
type Name = (String, u64);

/// The limiters of a node, without its listeners.
struct Node {
    deps: RuleDeps,
    snapshot: Snapshot,
}

impl Node {
    fn new() -> Self {
        Node { deps: offline::rule_deps(), snapshot: Snapshot::empty() }
    }

    fn load(&mut self, plan: &tidegate_config::Plan) {
        self.snapshot = build::build_snapshot(plan, &self.snapshot, &[], &self.deps).unwrap();
        self.deps.register_limiters(plan, build::limiters(&self.snapshot));
    }

    fn restart(&mut self) {
        let (mut file, unix_ms) = (UsageFile::default(), time::unix_ms());
        file.push_identities(unix_ms, &*self.deps.limiters);
        self.deps.limiters.save_buckets(time::now(), &mut |saved| file.push_local(unix_ms, &saved));
        let bytes = file.finish();
        *self = Node::new();
        self.deps.limiters.set_usage_ids(read_ids(&bytes).unwrap().ids.unwrap());
        restore_locally((time::now(), unix_ms), &bytes, &*self.deps.limiters).unwrap();
    }

    /// The limits that the router selects for each request.
    fn limits_by_request(&self, requests: &[String]) -> Vec<BTreeSet<Name>> {
        let http = self.snapshot.rules[0].http.as_ref().unwrap();
        let limits = |request: &String| {
            let mut fields = FieldStorage::new();
            let head = parse_request(request.as_bytes(), &mut fields, &HeadLimits::default());
            let route = http.route_for(&head.unwrap().unwrap());
            route.iter().flat_map(|route| &route.parts.limits).map(|limit| name_of(limit)).collect()
        };
        requests.iter().map(limits).collect()
    }

    fn limiters(&self) -> BTreeMap<Name, Arc<Limiter>> {
        let limits = self.snapshot.rules[0].http.as_ref().unwrap().limits();
        limits.map(|limit| (name_of(limit), Arc::clone(limit.limiter()))).collect()
    }

    fn usage(&self) -> BTreeMap<Name, [u32; 2]> {
        let used = |limiter: &Limiter, client| {
            limiter.tokens_used(limiter.key(address(client)).unwrap(), time::now()).round() as u32
        };
        let limiters = self.limiters().into_iter();
        limiters
            .map(|(name, limiter)| (name, [0, 1].map(|client| used(&limiter, client))))
            .collect()
    }
}

fn address(client: u8) -> std::net::IpAddr {
    [192, 0, 2, client].into()
}

fn name_of(limit: &RequestLimit) -> Name {
    // The second limit of a list has its position as a suffix.
    let list = limit.name().trim_end_matches("#2").trim_end_matches("#1");
    (list.to_owned(), period_secs(limit.plan().limit.algorithm))
}

fn all_requests() -> Vec<String> {
    let mut requests = Vec::new();
    for host in ["a.test", "b.test", "other"] {
        for path in REQUEST_PATHS {
            for method in ["GET", "POST"] {
                requests.extend(["none", "one", "two"].map(|value| {
                    format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nT: {value}\r\n\r\n")
                }));
            }
        }
    }
    requests
}

/// Edits `rule` until the result is valid. For example, no route may be unreachable.
fn next_plan(rule: &mut Rule, random: &mut StdRng) -> tidegate_config::Plan {
    loop {
        let mut edited = rule.clone();
        edited.edit(random);
        if let Ok(parsed) = tidegate_config::parse(&edited.text(), "lb.yaml", Path::new("")) {
            *rule = edited;
            return parsed.plan;
        }
    }
}

/// Returns the number of times that a limit has taken over requests from another.
fn run(seed: u64, requests: &[String]) -> usize {
    let (random, mut rule, mut node) =
        (&mut StdRng::seed_from_u64(seed), Rule::default(), Node::new());
    (0..2).for_each(|_| _ = next_plan(&mut rule, random));
    node.load(&next_plan(&mut rule, random));
    // The usage that each request had when it last lost a limit with that period and got no other.
    let mut dropped: BTreeMap<(usize, u64), [u32; 2]> = BTreeMap::new();
    let (mut known, mut takeovers) = (BTreeSet::new(), 0);
    for _ in 0..EDITS {
        for (limiter, client) in
            node.limiters().values().flat_map(|limiter| [(limiter, 0), (limiter, 1)])
        {
            (0..random.random_range(1..20))
                .for_each(|_| _ = limiter.admit(address(client), time::now()));
        }
        let (text, used, before) = (rule.text(), node.usage(), node.limits_by_request(requests));
        known.extend(used.keys().cloned());
        let plan = next_plan(&mut rule, random);
        if random.random() {
            node.restart();
        }
        node.load(&plan);

        let (actual, after) = (node.usage(), node.limits_by_request(requests));
        let own = |name: &Name| (name.clone(), used.get(name).copied().unwrap_or_default());
        let mut expected: BTreeMap<_, _> = actual.keys().map(own).collect();
        // A limit that returns, or that counts dropped requests again, can also get earlier usage.
        let mut may_exceed =
            BTreeSet::from_iter(known.iter().filter(|name| !used.contains_key(*name)));
        let had_dropped = !dropped.is_empty();
        for (request, (before, after)) in before.iter().zip(&after).enumerate() {
            for gained in after.difference(before) {
                let lost = before.difference(after).filter(|lost| lost.1 == gained.1);
                let mut sources = Vec::from_iter(lost.map(|lost| used[lost]));
                takeovers += sources.len();
                if sources.is_empty() && had_dropped {
                    may_exceed.insert(gained);
                    let earlier = dropped.remove(&(request, gained.1));
                    sources.extend(
                        earlier.filter(|_| {
                            after.iter().filter(|name| name.1 == gained.1).count() == 1
                        }),
                    );
                }
                let usage = expected.get_mut(gained).unwrap();
                for source in sources {
                    *usage = [0, 1].map(|client| usage[client].max(source[client]));
                }
            }
            for lost in before.iter().filter(|lost| after.iter().all(|kept| kept.1 != lost.1)) {
                dropped.insert((request, lost.1), used[lost]);
            }
        }
        for (name, actual) in &actual {
            let (expected, context) =
                (expected[name], format!("seed {seed}, {name:?}\n{text}{}", rule.text()));
            assert!(
                actual[0] >= expected[0] && actual[1] >= expected[1],
                "a request gains quota: {context}"
            );
            assert!(
                may_exceed.contains(name) || *actual == expected,
                "{actual:?} is not {expected:?}: {context}"
            );
        }
    }
    takeovers
}

#[tokio::test]
async fn no_request_gains_quota_and_other_limits_keep_exactly_their_usage() {
    let requests = all_requests();
    match std::env::var("SIM_SEED") {
        Ok(seed) => _ = run(seed.parse().unwrap(), &requests),
        Err(_) => assert!((0..RUNS).map(|seed| run(seed, &requests)).sum::<usize>() > 0),
    }
}

#[tokio::test]
#[ignore = "makes 120 more edits"]
async fn more_random_edits_keep_usage() {
    let requests = all_requests();
    assert!((RUNS..3 * RUNS).map(|seed| run(seed, &requests)).sum::<usize>() > 0);
}
