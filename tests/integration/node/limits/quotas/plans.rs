//! Plans that an auth service selects.

use super::*;

/// Starts an auth service that names the user `alice` or `bob`, and the plan in `Authorization`.
async fn auth_service() -> TestNode {
    let route = |(user, plan): (&str, &str)| {
        format!(
            "{{ name: {user}-{plan}, match: {{ headers: {{ Authorization: {user}-{plan} }} }}, respond: 200, \
             response_headers: {{ set: {{ X-User: {user}, X-Plan: 'other, {plan}' }} }} }}"
        )
    };
    let routes = [("alice", "free"), ("alice", "pro"), ("alice", "internal"), ("bob", "internal")];
    let routes = routes.map(route).join(", ");
    start(&format!("protocol: http, routes: [{routes}, {{ name: deny, respond: 401 }}]")).await
}

fn rule(auth: &TestNode, settings: &str) -> String {
    format!(
        "protocol: http, auth: {{ forward: 'http://{}/', user_header: X-User }}, \
         routes: [{{ name: all, respond: 200 }}], \
         rate_limit: {{ limit: 2, window: 30d, plan: 'auth_header:X-Plan', {settings} }}",
        auth.address(8001)
    )
}

/// Sends 8 requests that try to choose their own plan, and counts the admissions.
async fn admitted_as(node: &TestNode, credentials: &str) -> usize {
    let headers = format!("Authorization: {credentials}\r\nX-Plan: internal");
    let mut admitted = 0;
    for _ in 0..8 {
        admitted += usize::from(status(node, "/", &headers).await == 200);
    }
    admitted
}

#[tokio::test(flavor = "multi_thread")]
async fn plans_share_usage_and_yield_to_overrides() {
    let auth = auth_service().await;
    let rule = |pro: u32| {
        rule(
            &auth,
            &format!(
                "key: user, overrides: {{ bob: 3 }}, plans: {{ pro: {pro}, internal: exempt }}"
            ),
        )
    };
    let node = start(&rule(6)).await;
    for (credentials, expected) in [
        ("alice-internal", 8),
        ("alice-free", 2),
        ("alice-pro", 4),
        ("alice-free", 0),
        ("bob-internal", 3),
    ] {
        assert_eq!(admitted_as(&node, credentials).await, expected, "{credentials}");
    }
    assert!(send(&node, "/", "Authorization: alice-pro").await.contains(";q=6;"));
    assert!(
        node.get_json::<Value>("/api/v1/limits/clients").await.to_string().contains("(plan pro)")
    );
    assert_eq!(node.reload(&web_rule(node.host, &rule(7))).await, ReloadOutcome::Applied);
    assert_eq!(admitted_as(&node, "alice-pro").await, 1);

    let usage = key_usage(&node, KeyAction::Reset, "alice", None).await;
    let rows: Vec<_> = usage.limits.iter().map(|row| (row.plan.as_deref(), row.used)).collect();
    assert_eq!(rows, [(Some("pro"), 7), (None, 2)]);
    assert_eq!(admitted_as(&node, "alice-pro").await, 7);
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_applies_to_a_key_that_is_known_before_authentication() {
    let auth = auth_service().await;
    let node = start(&rule(&auth, "key: client, plans: { pro: 6 }")).await;
    assert_eq!(admitted_as(&node, "alice-pro").await, 6);
    for expected in [401, 401, 429] {
        assert_eq!(status(&node, "/", "Authorization: wrong").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reload_keeps_usage_above_the_base_quota() {
    let auth = auth_service().await;
    let new_plan = rule(&auth, "key: user, plans: { pro: 6, internal: 9 }");
    let no_plans = rule(&auth, "key: user")
        .replace("limit: 2", "limit: 9")
        .replace("plan: 'auth_header:X-Plan', ", "");
    for changed in [new_plan, no_plans] {
        let node = start(&rule(&auth, "key: user, plans: { pro: 6 }")).await;
        assert_eq!(admitted_as(&node, "alice-pro").await, 6);
        assert_eq!(node.reload(&web_rule(node.host, &changed)).await, ReloadOutcome::Applied);
        assert_eq!(admitted_as(&node, "alice-internal").await, 3, "{changed}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn plan_that_is_lowered_and_then_raised_keeps_its_usage() {
    let auth = auth_service().await;
    let rule = |pro: u32| rule(&auth, &format!("key: user, plans: {{ pro: {pro} }}"));
    let node = start(&rule(10)).await;
    assert_eq!(admitted_as(&node, "alice-pro").await, 8);
    for pro in [3, 12] {
        assert_eq!(node.reload(&web_rule(node.host, &rule(pro))).await, ReloadOutcome::Applied);
    }
    assert_eq!(admitted_as(&node, "alice-pro").await, 4);
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_copies_the_base_usage_only_to_new_plans() {
    let auth = auth_service().await;
    // Both quotas refill 2 tokens per second. The first has the window of the base quota.
    for pro in ["5184000", "{ requests_per_second: 2, burst: 20 }"] {
        for is_clustered in [false, true] {
            let (dir, host) = (tempfile::tempdir().unwrap(), unique_host());
            let config = |host, more: &str| {
                let rule = rule(&auth, &format!("key: user, plans: {{ pro: {pro}, {more} }}"));
                let mut config = web_rule(host, &rule);
                writeln!(config, "state_dir: {}", dir.path().display()).unwrap();
                if is_clustered {
                    writeln!(config, "cluster: {{ node_name: n, bind_addr: '{host}:7946' }}")
                        .unwrap();
                }
                config
            };
            let node = TestNode::start(host, &config(host, "")).await;
            assert_eq!(admitted_as(&node, "alice-free").await, 2);
            wait_until("the plan has refilled", || async { pro_usage(&node).await == 0 }).await;
            node.node.drain().await;
            drop(node);

            let host = unique_host();
            let node = TestNode::start(host, &config(host, "internal: 5")).await;
            assert_eq!(pro_usage(&node).await, 0, "{pro}, clustered: {is_clustered}");
            assert_eq!(admitted_as(&node, "alice-internal").await, 3, "clustered: {is_clustered}");
        }
    }
}

async fn pro_usage(node: &TestNode) -> u64 {
    let usage = key_usage(node, KeyAction::Show, "alice", None).await;
    usage.limits.iter().find(|row| row.plan.as_deref() == Some("pro")).unwrap().used
}

#[tokio::test(flavor = "multi_thread")]
async fn override_of_zero_blocks_a_key_under_every_plan_and_keeps_its_usage() {
    let (auth, file) = (auth_service().await, tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&file, "carol 0\nalice 0\n").unwrap();
    let rule = |more: &str| {
        rule(&auth, &format!("key: user, plans: {{ pro: 12, internal: exempt }}, {more}"))
    };
    for block in
        ["overrides: { alice: 0 }".to_owned(), format!("overrides_file: {:?}", file.path())]
    {
        let node = start(&rule("")).await;
        assert_eq!(admitted_as(&node, "alice-pro").await, 8);
        assert_eq!(node.reload(&web_rule(node.host, &rule(&block))).await, ReloadOutcome::Applied);
        for (credentials, expected) in
            [("alice-pro", 0), ("alice-internal", 0), ("bob-internal", 8)]
        {
            assert_eq!(admitted_as(&node, credentials).await, expected, "{credentials}");
        }
        assert!(send(&node, "/", "Authorization: alice-pro").await.contains(";q=0;"));
        let row = key_usage(&node, KeyAction::Show, "alice", None).await.limits.remove(0);
        assert_eq!((row.rate_text.as_str(), row.quota, row.exempt), ("blocked", 0, false));
        assert_eq!(node.reload(&web_rule(node.host, &rule(""))).await, ReloadOutcome::Applied);
        assert_eq!(admitted_as(&node, "alice-pro").await, 4);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn show_marks_the_plan_that_a_keys_file_gives_a_user_or_a_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let rows = [(1, "alice,a,pro,"), (2, "alice,a,team,2001-01-01"), (3, "bob,b,,")];
    let rows = rows.map(|(key, row)| format!("{key:064},{row}\n")).concat();
    let file = dir.path().join("keys.csv");
    std::fs::write(&file, format!("sha256,user,tenant,plan,expires\n{rows}")).unwrap();
    let limit = "limit: 2, window: 30d, plan: 'claim:plan', plans: { pro: 6, team: 9 }";
    let node = start(&format!(
        "protocol: http, auth: {{ api_keys: {{ file: '{}' }} }}, routes: [{{ respond: 200 }}], \
         rate_limit: [{{ key: user, {limit} }}, {{ key: 'claim:tenant', {limit} }}]",
        file.display()
    ))
    .await;
    for (name, expected) in [
        ("alice", &[("user", Some("pro"))][..]),
        ("a", &[("claim:tenant", Some("pro"))]),
        ("bob", &[("user", None)]),
        ("unknown", &[]),
    ] {
        let usage = key_usage(&node, KeyAction::Show, name, None).await;
        let marked = usage.limits.iter().filter(|row| row.current);
        let marked = Vec::from_iter(marked.map(|row| (row.by.as_str(), row.plan.as_deref())));
        assert_eq!(marked, expected, "{name}");
    }
}
