use std::path::Path;

use tidegate_config::Plan;
use tidegate_limits::LimiterRegistry;
use tidegate_limits::usage_ids::{Salt, UsageIds};
use tidegate_limits::usage_layout::CountingLimit;

use super::agreement::{PeerIds, adopt, digest};
use super::*;

/// `rule` is `NAME@ADDRESS`, with an optional name, followed by routes of the form
/// `[NAME~][METHOD:]PATH=QUOTA[>BACKEND]`.
fn plan(rule: &str) -> Plan {
    let mut words = rule.split(' ');
    let (name, address) = words.next().unwrap().split_once('@').unwrap();
    let name = if name.is_empty() { String::new() } else { format!("  name: {name}\n") };
    let mut text = format!("rules:\n- listen: '{address}:80'\n{name}  protocol: http\n  routes:\n");
    for route in words {
        let (route, backend) = route.split_once('>').unwrap_or((route, "a"));
        let (name, route) = route.split_once('~').unwrap_or(("", route));
        let name = if name.is_empty() { String::new() } else { format!("name: {name}, ") };
        let (requests, quota) = route.split_once('=').unwrap();
        let matches = match requests.split_once(':') {
            Some((method, path)) => format!("method: {method}, path: /{path}"),
            None => format!("path: /{requests}"),
        };
        text += &format!(
            "  - {{ {name}match: {{ {matches} }}, backends: ['{backend}:1'], \
             rate_limit: {{ limit: {quota}, window: 1d }} }}\n"
        );
    }
    let parsed = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
    parsed.unwrap_or_else(|errors| panic!("{errors}")).plan
}

/// The IDs of a node that has run each of `rules` in turn, and started at `unix_ms`.
fn history(rules: &[&str], unix_ms: u64) -> UsageIds {
    rules
        .iter()
        .fold(UsageIds::default(), |ids, rule| follow_edit(&ids, &plan(rule).rules, unix_ms))
}

fn in_use(ids: &UsageIds) -> Vec<LimitId> {
    ids.in_use().iter().map(|list| list.id).collect()
}

/// For each list of `new`, the position of the list in `old` that has its ID.
fn origins(old: &UsageIds, new: &UsageIds) -> Vec<Option<usize>> {
    in_use(new).iter().map(|id| in_use(old).iter().position(|old| old == id)).collect()
}

/// For each list of `new`, the positions of the lists in `old` whose usage it continues.
fn sources(old: &UsageIds, new: &UsageIds) -> Vec<Vec<usize>> {
    let sources = |target: &CountingLimit| {
        let is_source = |(limit, _): &(&CountingLimit, usize)| {
            let pairs = new.transfers.iter().map(|transfer| (transfer.from, transfer.to));
            pairs.chain([(target.id, target.id)]).any(|pair| pair == (limit.id, target.id))
        };
        let limits = old.layout.rules[0].limits.iter().zip(0..);
        limits.filter(is_source).map(|(_, position)| position).collect()
    };
    new.layout.rules[0].limits.iter().map(sources).collect()
}

#[test]
fn list_keeps_its_id_if_it_keeps_its_requests() {
    let first = "w@0.0.0.0 a=5 b=5 c=9";
    for (edited, expected) in [
        ("v@0.0.0.0 c=9 b=7 a=5", [Some(2), Some(1), Some(0)]),
        ("v@10.0.0.1 b=5 a=5 c=9", [Some(1), Some(0), Some(2)]),
        ("w@0.0.0.0 GET:b=5 GET:a=5 c=9", [Some(1), Some(0), Some(2)]),
        ("w@0.0.0.0 x=5 GET:a=5 c=9", [None, Some(0), Some(2)]),
        ("w@0.0.0.0 z=9 x=5 y=5", [None, None, None]),
        ("w@0.0.0.0 a=5 b=5 z=8", [Some(0), Some(1), None]),
        ("w@0.0.0.0 a=5 b=5 z=9>other", [Some(0), Some(1), None]),
        ("w@0.0.0.0 a=5 b=5 GET:c=8>other", [Some(0), Some(1), Some(2)]),
        ("w@0.0.0.0 a=5 y=7 z=8", [Some(0), None, None]),
    ] {
        let new = history(&[first, edited], 0);
        assert_eq!(origins(&history(&[first], 0), &new), expected, "{edited}");
        assert!(new.transfers.is_empty(), "{edited}");
    }
}

#[test]
fn limit_continues_from_each_limit_whose_requests_it_takes_over() {
    for (first, edited, expected) in [
        ("a=5", "GET:a=5 a=5", &[&[0][..], &[0]][..]),
        ("GET:a=5", "HEAD:a=5 GET:a=5", &[&[0], &[0]]),
        ("GET:a=5 PUT:a=5 b=5", "a=5 b=5", &[&[0, 1], &[2]]),
        ("p~a=5 q~b=5", "q~a=5 p~b=5", &[&[0], &[1]]),
        ("p~a=5 q~b=5", "legacy~a=5 p~c=5", &[&[0], &[0]]),
    ] {
        let [first, edited] = [first, edited].map(|routes| format!("w@0.0.0.0 {routes}"));
        let new = history(&[&first, &edited], 0);
        assert_eq!(sources(&history(&[&first], 0), &new), expected, "{edited}");
    }
}

/// The IDs before and after an edit of a rule, which is given as the fields of a YAML flow mapping.
/// Top-level keys precede it, with a semicolon.
fn edit_rule(before: &str, after: &str) -> (UsageIds, UsageIds) {
    let follow = |ids: &UsageIds, rule: &str| {
        let (networks, rule) = rule.split_once(';').unwrap_or(("", rule));
        let text = format!("{networks}\nrules: [{{ protocol: http, {rule} }}]");
        let parsed = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
        follow_edit(ids, &parsed.unwrap_or_else(|errors| panic!("{errors}")).plan.rules, 0)
    };
    let old = follow(&UsageIds::default(), before);
    let new = follow(&old, after);
    (old, new)
}

#[test]
fn unnamed_rule_keeps_its_ids_on_another_port() {
    let rule = |port: u16, backend: &str| {
        let limit = "rate_limit: { limit: 5, window: 1d }";
        format!("listen: {port}, routes: [{{ name: api, backends: ['{backend}:1'], {limit} }}]")
    };
    for (backend, expected) in [("a", Some(0)), ("other", None)] {
        let (old, new) = edit_rule(&rule(8080, "a"), &rule(8081, backend));
        assert_eq!(origins(&old, &new), [expected], "{backend}");
    }
}

#[test]
fn rule_with_its_port_in_its_name_is_not_unnamed() {
    let rule = |name: &str, port: u16| {
        let limit = "rate_limit: { limit: 5, window: 1d }";
        format!("name: '{name}:{port}', listen: {port}, backends: ['a:1'], {limit}")
    };
    let (old, new) = edit_rule(&rule("shop", 8080), &rule("blog", 8081));
    assert_eq!(origins(&old, &new), [None]);
}

#[test]
fn split_copies_a_short_limit_only_if_an_override_has_a_long_window() {
    for (window, expected) in [("1d", 1), ("30s", 0)] {
        let rest = format!(
            "backends: ['a:1'], rate_limit: {{ key: 'header:X-Api-Key', limit: 5, window: 10s, \
             overrides: {{ gold: {{ limit: 9, window: {window} }} }} }}"
        );
        let (old, new) = edit_rule(
            &format!("listen: 8080, routes: [{{ {rest} }}]"),
            &format!("listen: 8080, routes: [{{ match: {{ path: /a }}, {rest} }}, {{ {rest} }}]"),
        );
        assert!(old.transfers.is_empty());
        assert_eq!(new.transfers.len(), expected, "{window}");
    }
}

#[test]
fn client_routes_exchange_usage_only_for_the_addresses_that_move() {
    // Each condition has the form `[LIST=]ENTRIES`.
    let rule = |clients: &str| {
        let (networks, clients) = match clients.split_once('=') {
            Some((name, entries)) => (format!("networks: {{ {name}: [{entries}] }};"), name),
            None => (String::new(), clients),
        };
        let rest = "backends: ['a:1'], rate_limit: { limit: 5, window: 1d }";
        format!(
            "{networks}listen: 8080, routes: [{{ match: {{ client: [{clients}] }}, {rest} }}, {{ {rest} }}]"
        )
    };
    let many = |count: u8| Vec::from_iter((0..count).map(|n| format!("10.{n}.0.1"))).join(", ");
    let (none, both): (&[usize], &[usize]) = (&[], &[0, 1]);
    for (smaller, larger, gained) in [
        ("10.1.0.0/16", "10.1.0.0/16, 10.3.0.0/16", both),
        ("10.1.0.0/16", "10.0.0.0/8", both),
        ("office=10.1.0.0/16", "office=10.1.0.0/16, 10.3.0.1", both),
        (&many(70), &many(71), both),
        ("10.0.0.0/9, 10.128.0.0/9", "10.0.0.0/8", none),
        ("office=10.1.0.0/16", "staff=10.1.0.0/16", none),
        ("office=10.1.0.0/16", "10.1.0.0/16", none),
    ] {
        let or_own = |own: usize| if gained.is_empty() { vec![own] } else { gained.to_vec() };
        let (old, new) = edit_rule(&rule(smaller), &rule(larger));
        assert_eq!(sources(&old, &new), [or_own(0), vec![1]], "to {larger}");
        let (old, new) = edit_rule(&rule(larger), &rule(smaller));
        assert_eq!(sources(&old, &new), [vec![0], or_own(1)], "to {smaller}");
    }
}

/// The IDs as 0.8.0 saves them.
fn without_layout(ids: &UsageIds) -> UsageIds {
    UsageIds { layout: Default::default(), ..ids.clone() }
}

#[test]
fn state_of_the_previous_release_follows_a_rename_without_a_layout() {
    let old = without_layout(&history(&["w@0.0.0.0 a=5 b=5 c=9"], 0));
    for (edited, expected) in [
        ("v@0.0.0.0 c=9 b=7 a=5", [Some(2), Some(1), Some(0)]),
        ("v@10.0.0.1 b=5 a=5 c=9", [Some(1), Some(0), Some(2)]),
        ("w@0.0.0.0 GET:b=5 GET:a=5 c=9", [Some(1), Some(0), Some(2)]),
        ("w@0.0.0.0 x=5 GET:a=5 c=9", [Some(1), Some(0), Some(2)]),
        ("w@0.0.0.0 z=9 x=5 y=5", [Some(2), Some(0), Some(1)]),
        ("w@0.0.0.0 a=5 b=5 z=8", [Some(0), Some(1), None]),
        ("w@0.0.0.0 a=5 b=5 z=9>other", [Some(0), Some(1), None]),
        ("w@0.0.0.0 a=5 b=5 GET:c=8>other", [Some(0), Some(1), Some(2)]),
        ("w@0.0.0.0 a=5 y=7 z=8", [Some(0), None, None]),
    ] {
        let new = follow_edit(&old, &plan(edited).rules, 0);
        assert_eq!(origins(&old, &new), expected, "{edited}");
    }
}

#[test]
fn state_of_the_previous_release_follows_a_split_and_a_merge() {
    for (first, edited, expected) in [
        ("a=5 b=5", "GET:a=5 a=5 b=5", &[&[0][..], &[0], &[1]][..]),
        ("a=5 b=5", "GET:a=5 PUT:a=5 b=5", &[&[0], &[0], &[1]]),
        ("GET:a=5 PUT:a=5 b=5", "a=5 b=5", &[&[0, 1], &[2]]),
        ("a=5 b=5", "a=5 b=5 c=5", &[&[0], &[1], &[]]),
        ("p~a=5 q~b=5", "p~c=5 q~d=5", &[&[0], &[1]]),
    ] {
        let [first, edited] = [first, edited].map(|routes| format!("w@0.0.0.0 {routes}"));
        let old = history(&[&first], 0);
        let new = follow_edit(&without_layout(&old), &plan(&edited).rules, 0);
        assert_eq!(sources(&old, &new), expected, "{edited}");
    }
}

#[test]
fn last_good_configuration_describes_usage_without_a_layout() {
    let (first, edited) = ("w@0.0.0.0 GET:a=5 a=5 b=5", plan("v@0.0.0.0 a=5 b=5 c=5"));
    let old = history(&[first], 0);
    let saved = || PreviousUsage::Known(without_layout(&old));
    let start = |previous, last_good: &str| {
        let limiters = LimiterRegistry::new();
        inherit(&edited, Some(previous), || Some(plan(last_good)), &limiters);
        limiters.usage_ids().unwrap()
    };
    let from_0_7 = PreviousUsage::Derived { is_clustered: false, is_plaintext: false };
    for previous in [saved(), from_0_7] {
        let new = follow_edit(&start(previous, first), &edited.rules, 0);
        assert_eq!(sources(&old, &new), [vec![0, 1], vec![2], vec![]]);
    }
    assert!(start(saved(), "w@0.0.0.0 a=5 b=5").layout.is_empty(), "an outdated copy");
}

#[test]
fn unchanged_route_keeps_its_id_when_another_route_takes_its_name() {
    let first = "w@0.0.0.0 p~a=5 q~b=5";
    let old = history(&[first], 0);
    for (edited, expected) in [
        ("w@0.0.0.0 q~a=5 p~b=5", [Some(0), Some(1)]),
        ("w@0.0.0.0 legacy~a=5 p~c=7", [Some(0), None]),
        ("w@0.0.0.0 p~c=7>other q~b=5", [Some(0), Some(1)]),
    ] {
        let new = history(&[first, edited], 0);
        assert_eq!(origins(&old, &new), expected, "{edited}");
        // Neither side of a rollout changes its IDs.
        assert!(!adopt(&old, &PeerIds::new(&new)).needs_rebuild, "{edited}");
        assert!(!adopt(&new, &PeerIds::new(&old)).needs_rebuild, "{edited}");
    }
}

#[test]
fn renamed_list_keeps_its_id_when_its_set_of_keys_changes() {
    let mut old = history(&["w@0.0.0.0 a=5"], 0);
    let mut list = old.lists[0];
    list.traits.keys ^= 1;
    old.lists = [list].into();
    for (edited, expected) in [("w@0.0.0.0 GET:a=5", Some(0)), ("w@0.0.0.0 b=5", None)] {
        let new = follow_edit(&old, &plan(edited).rules, 0);
        assert_eq!(origins(&old, &new), [expected], "{edited}");
    }
}

#[test]
fn quota_keeps_its_id_when_it_moves_between_a_route_and_its_rule() {
    let on_rule = |quota: u32| {
        let text = format!(
            "rules:\n- {{ name: w, listen: '0.0.0.0:80', protocol: http, routes: [{{ backends: ['b:1'] }}], \
             rate_limit: {{ limit: {quota}, window: 1d }} }}\n"
        );
        let parsed = tidegate_config::parse(&text, "lb.yaml", Path::new(""));
        parsed.unwrap_or_else(|errors| panic!("{errors}")).plan
    };
    let on_route = plan("w@0.0.0.0 a=5");
    for (before, after, expected) in [
        (&on_route, &on_rule(5), Some(0)),
        (&on_rule(5), &on_route, Some(0)),
        (&on_route, &on_rule(6), Some(0)),
    ] {
        let old = follow_edit(&UsageIds::default(), &before.rules, 0);
        assert_eq!(origins(&old, &follow_edit(&old, &after.rules, 0)), [expected]);
    }
}

#[test]
fn list_that_takes_the_name_of_a_removed_list_keeps_its_id() {
    let edits = ["w@0.0.0.0 p~a=5 t~b=9", "w@0.0.0.0 q~a=5 t~b=9", "w@0.0.0.0 t~b=9"];
    let old = history(&edits, 0);
    let new = follow_edit(&old, &plan("w@0.0.0.0 q~b=9").rules, 0);
    assert_eq!(ListIds::of(&new.lists).get(new.lists[0].configured), in_use(&old)[0]);
}

#[test]
fn newcomer_with_an_edited_file_takes_the_ids_of_its_peer() {
    let peer = history(&["w@0.0.0.0 a=5 b=9"], 1);
    for (edited, expected) in [
        ("v@0.0.0.0 b=9 a=7", [Some(1), Some(0)]),
        ("w@0.0.0.0 GET:a=5 b=9", [Some(0), Some(1)]),
        ("w@0.0.0.0 x=5>other b=9", [None, Some(1)]),
        ("v@10.0.0.2 a=5>other b=8", [None, None]),
    ] {
        let newcomer = UsageIds { is_tentative: true, ..history(&[edited], 2) };
        let adopted = adopt(&newcomer, &PeerIds::new(&peer));
        assert_eq!(origins(&peer, &adopted), expected, "{edited}");
        for ids in [newcomer, adopted] {
            assert!(!adopt(&peer, &PeerIds::new(&ids)).needs_rebuild, "{edited}");
        }
    }
}

#[test]
fn response_to_a_peer_is_smaller_than_one_mebibyte() {
    let list = history(&["w@0.0.0.0 a=5"], 1_800_000_000_000).lists[0];
    let ids = UsageIds { lists: vec![list; 20_000].into(), ..UsageIds::default() };
    assert!(serde_json::to_vec(&PeerIds::new(&ids)).unwrap().len() < 1 << 20);
}

#[test]
fn former_name_gets_a_new_counter_and_an_undone_removal_keeps_its_id() {
    let edits = ["w@0.0.0.0 p~b=5", "w@0.0.0.0 q~b=5", "w@0.0.0.0 p~a=5 q~b=5", "w@0.0.0.0 p~a=5"];
    let both = history(&edits[..3], 0);
    assert_eq!(origins(&history(&edits[..1], 0), &both), [None, Some(0)]);
    let restored = follow_edit(&history(&edits, 0), &plan(edits[2]).rules, 0);
    assert_eq!(in_use(&restored), in_use(&both));

    let newcomer = adopt(&history(&edits[2..3], 9), &PeerIds::new(&both));
    assert!(newcomer.needs_rebuild);
    assert_eq!((in_use(&newcomer), digest(&newcomer)), (in_use(&both), digest(&both)));
}

#[test]
fn unnamed_rules_on_different_addresses_take_the_oldest_ids() {
    let (first, second) = (history(&["@10.0.0.1 a=5 b=5"], 1), history(&["@10.0.0.2 b=5 a=5"], 2));
    assert!(!adopt(&first, &PeerIds::new(&second)).needs_rebuild);
    assert_eq!(origins(&first, &adopt(&second, &PeerIds::new(&first))), [Some(1), Some(0)]);
    for other in ["@10.0.0.2 a=6", "@10.0.0.2 c=5", "w@10.0.0.2 a=5"] {
        assert!(!adopt(&history(&[other], 2), &PeerIds::new(&first)).needs_rebuild, "{other}");
    }
}

#[test]
fn node_never_gives_two_lists_the_same_id() {
    let renamed = history(&["w@0.0.0.0 p~b=5", "w@0.0.0.0 q~b=5"], 0);
    assert!(!adopt(&history(&["w@0.0.0.0 p~a=5 q~b=5"], 9), &PeerIds::new(&renamed)).needs_rebuild);
}

#[test]
fn salt_of_a_used_cluster_prevails_over_a_standalone_node_and_that_over_a_new_node() {
    let node = |value, is_clustered, admissions| UsageIds {
        salt: Salt { value, weight: 0, is_clustered }.after(admissions),
        ..UsageIds::default()
    };
    let nodes = [node(3, true, 0), node(0, false, 500), node(1, true, 20)];
    for pair in nodes.windows(2) {
        let adopted = adopt(&pair[0], &PeerIds::new(&pair[1]));
        assert!(adopted.needs_rebuild && adopted.salt.value == pair[1].salt.value);
        assert!(!adopt(&pair[1], &PeerIds::new(&pair[0])).needs_rebuild);
    }
}
