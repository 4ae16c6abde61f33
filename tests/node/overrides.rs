//! An override issued on one node applies to the traffic of all nodes.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tidegate::admin::api_types::{Backends, Bans, Members, Rules, Status};
use tidegate::admin::commands::CommandKind;
use tidegate::admin::overview::Overview;
use tidegate::admin::{Client, Target};
use tidegate::node::Reload;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use crate::shown_config;
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::support::ports::free_port;
use crate::world::{Caller, World, backends_of, host, served, until, web_rule};

const SECOND: Duration = Duration::from_secs(1);

pub(crate) async fn run_command(
    world: &World,
    kind: CommandKind,
    body: Value,
) -> Result<String, String> {
    let target: Target = format!("http://{}:9900", world.host).parse().unwrap();
    Client::new(target, None).run_command(kind, &body).await.map_err(|error| error.to_string())
}

/// A node's configuration after the admin section. `more` is added to the cluster section.
fn text(at: usize, hosts: &[std::net::Ipv4Addr], rule: &str, more: &str) -> String {
    let peers: Vec<String> = hosts.iter().map(|host| format!("\"{host}:9090\"")).collect();
    let host = hosts[at];
    format!(
        "{}cluster: {{ node_name: n{}, bind_addr: \"{host}:9090\", peers: [{}]{more} }}\n",
        web_rule(host, rule),
        at + 1,
        peers.join(", "),
    )
}

pub(crate) async fn cluster(rule: &str) -> Vec<World> {
    let hosts = [host(), host(), host()];
    let mut nodes = Vec::new();
    for (at, host) in hosts.iter().enumerate() {
        nodes.push(World::start(*host, &text(at, &hosts, rule, "")).await);
    }
    all_see(&nodes).await;
    nodes
}

pub(crate) async fn all_see(nodes: &[World]) {
    for node in nodes {
        until("everybody is alive", || async {
            let seen: Members = node.view("/api/v1/members").await;
            seen.members.iter().filter(|member| member.state == "alive").count() == nodes.len()
        })
        .await;
    }
}

/// Whether a client at `from` is served.
pub(crate) async fn served_from(from: &str, to: SocketAddr) -> bool {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::new(from.parse().unwrap(), 0)).unwrap();
    let Ok(mut stream) = socket.connect(to).await else { return false };
    let mut back = [0; 4];
    stream.write_all(b"ping").await.is_ok()
        && timeout(SOON, stream.read_exact(&mut back)).await.unwrap().is_ok()
        && back == *b"ping"
}

async fn outcomes(node: &World, reason: &str) -> u64 {
    let rules: Rules = node.view("/api/v1/rules").await;
    rules.rules[0].outcomes.get(reason).copied().unwrap_or(0)
}

async fn state_of(node: &World, backend: &Backend) -> String {
    let backends: Backends = node.view("/api/v1/backends").await;
    let address = backend.address.to_string();
    let found = backends.backends.into_iter().find(|b| b.address == address);
    found.map_or_else(|| "gone".to_owned(), |found| found.state)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_ban_on_one_node_holds_on_all_within_a_second_and_closes_live_connections_on_request() {
    let backend = Backend::echo().await;
    let nodes = cluster(&backends_of(&[&backend])).await;
    let mut live = Vec::new();
    for node in &nodes {
        let mut caller = Caller::connect(node.at(8001)).await.unwrap();
        assert!(caller.echoes().await);
        live.push(caller);
    }

    let done =
        run_command(&nodes[0], CommandKind::Ban, json!({ "client": "127.0.0.1", "for": "1h" }))
            .await;
    assert_eq!(done.unwrap(), "127.0.0.1 is banned for 1h");
    let began = Instant::now();
    for node in &nodes {
        until("the client is refused", || async { !served(node.at(8001)).await }).await;
    }
    let took = began.elapsed();
    println!("refused everywhere after {took:?}");
    assert!(took < SECOND, "{took:?}");
    for (node, caller) in nodes.iter().zip(&mut live) {
        assert!(caller.echoes().await, "a ban without --cut ended a live connection");
        assert!(served_from("127.0.0.9", node.at(8001)).await, "somebody else was banned");
        let bans: Bans = node.view("/api/v1/bans").await;
        assert_eq!((bans.bans.len(), bans.bans[0].client.as_str()), (1, "127.0.0.1"));
        assert_eq!((bans.bans[0].by.as_str(), bans.bans[0].cut), ("n1", false));
        assert!(bans.bans[0].left_s.is_some_and(|left| (3500.0..=3600.0).contains(&left)));
        assert!(outcomes(node, "banned").await >= 1);
        let status: Status = node.view("/api/v1/status").await;
        assert_eq!(status.bans, 1);
    }

    let mut other = Caller::connect(nodes[2].at(8001)).await;
    if let Ok(other) = &mut other {
        assert!(!other.echoes().await);
    }
    run_command(&nodes[1], CommandKind::Ban, json!({ "client": "127.0.0.0/30", "cut": true }))
        .await
        .unwrap();
    let began = Instant::now();
    for caller in &mut live {
        caller.ended().await;
    }
    assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
    for node in &nodes {
        until("the cut is told", || async { outcomes(node, "ban_cut").await == 1 }).await;
    }

    run_command(&nodes[2], CommandKind::Unban, json!({ "client": "127.0.0.0/30" })).await.unwrap();
    let still = run_command(&nodes[2], CommandKind::Unban, json!({ "client": "127.0.0.2" }))
        .await
        .unwrap_err();
    assert!(still.contains("127.0.0.2 is not banned"), "{still}");
    run_command(&nodes[2], CommandKind::Unban, json!({ "client": "127.0.0.1" })).await.unwrap();
    for node in &nodes {
        until("the client is served again", || async { served(node.at(8001)).await }).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drained_backend_gets_no_new_connection_on_any_node_and_keeps_its_live_ones() {
    let (stays, goes) = (Backend::echo().await, Backend::echo().await);
    // Health checks would count as backend connections.
    let rule = format!("{}, health_check: {{ type: none }}", backends_of(&[&stays, &goes]));
    let nodes = cluster(&rule).await;
    let mut live = Vec::new();
    for node in &nodes {
        for _ in 0..2 {
            let mut caller = Caller::connect(node.at(8001)).await.unwrap();
            assert!(caller.echoes().await);
            live.push(caller);
        }
    }
    let backend = goes.address.to_string();
    let done =
        run_command(&nodes[1], CommandKind::Drain, json!({ "backend": backend })).await.unwrap();
    assert_eq!(done, format!("{backend} is drained in web"));
    for node in &nodes {
        until("it is shown as drained", || async { state_of(node, &goes).await == "drain" }).await;
    }
    let before = goes.connections();
    for node in &nodes {
        for _ in 0..10 {
            assert!(served(node.at(8001)).await);
        }
        let status: Status = node.view("/api/v1/status").await;
        let act = &status.overlay[0];
        assert_eq!(
            (act.act.as_str(), act.backend.as_str(), act.by.as_str()),
            ("drain", &*backend, "n2")
        );
    }
    assert_eq!(goes.connections(), before, "a drained backend got a connection");
    for caller in &mut live {
        assert!(caller.echoes().await, "a drain ended a live connection");
    }
    run_command(&nodes[2], CommandKind::Undrain, json!({ "backend": backend })).await.unwrap();
    for node in &nodes {
        until("it is up again", || async { state_of(node, &goes).await == "up" }).await;
    }
    for _ in 0..2 {
        assert!(served(nodes[0].at(8001)).await);
    }
    assert!(goes.connections() > before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_that_cuts_ends_the_live_connections_of_that_backend_on_every_node() {
    let (stays, goes) = (Backend::echo().await, Backend::echo().await);
    let rule = format!("{}, health_check: {{ type: none }}", backends_of(&[&stays, &goes]));
    let nodes = cluster(&rule).await;
    let mut live = Vec::new();
    for node in &nodes {
        // Open one connection to each backend.
        for _ in 0..2 {
            let mut caller = Caller::connect(node.at(8001)).await.unwrap();
            assert!(caller.echoes().await);
            live.push(caller);
        }
    }
    let backend = goes.address.to_string();
    let body = json!({ "backend": backend, "cut": true });
    let done = run_command(&nodes[1], CommandKind::Drain, body).await.unwrap();
    let expected = format!("{backend} is drained in web; its open connections are closed");
    assert_eq!(done, expected);
    for node in &nodes {
        until("the cut is told", || async { outcomes(node, "drain_cut").await == 1 }).await;
    }
    let mut left = 0;
    for caller in &mut live {
        left += usize::from(caller.echoes().await);
    }
    assert_eq!(left, 3, "those of the other backend go on");

    // Repeat with new connections. Connections to a restored backend stay open.
    run_command(&nodes[0], CommandKind::Undrain, json!({ "backend": backend })).await.unwrap();
    until("it is up again", || async { state_of(&nodes[2], &goes).await == "up" }).await;
    let mut callers = Vec::new();
    for _ in 0..2 {
        let mut caller = Caller::connect(nodes[2].at(8001)).await.unwrap();
        assert!(caller.echoes().await);
        callers.push(caller);
    }
    assert_eq!(outcomes(&nodes[2], "drain_cut").await, 1, "an old cut ended a new connection");
}

/// Draining all backends does not trigger panic mode, which would use them all.
#[tokio::test(flavor = "multi_thread")]
async fn a_drained_backend_is_not_used_in_a_panic_either() {
    let backend = Backend::echo().await;
    let host = host();
    let world = World::start(host, &web_rule(host, &backends_of(&[&backend]))).await;
    let about = json!({ "backend": backend.address.to_string() });
    run_command(&world, CommandKind::Drain, about.clone()).await.unwrap();
    until("nobody serves", || async { !served(world.at(8001)).await }).await;
    assert_eq!(outcomes(&world, "no_backend").await, 1);
    run_command(&world, CommandKind::Undrain, about).await.unwrap();
    until("it serves again", || async { served(world.at(8001)).await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_usable_backend_is_kept_on_request_and_its_loss_is_told() {
    let (good, other) = (Backend::echo().await, Backend::echo().await);
    let host = host();
    let world = World::start(host, &web_rule(host, &backends_of(&[&good, &other]))).await;
    let (last, other) = (good.address.to_string(), other.address.to_string());
    let drain = |backend: &str| {
        run_command(&world, CommandKind::Drain, json!({ "backend": backend, "keep_last": true }))
    };
    drain(&other).await.unwrap();
    for (kind, body) in [
        (CommandKind::Drain, json!({ "backend": last, "keep_last": true })),
        (CommandKind::SetWeight, json!({ "backend": last, "keep_last": true, "weight": 0 })),
        (CommandKind::Remove, json!({ "backend": last, "keep_last": true })),
    ] {
        let refused = run_command(&world, kind, body).await.unwrap_err();
        assert!(refused.ends_with("it is the last usable backend of web"), "{refused}");
    }
    assert!(served(world.at(8001)).await);
    assert_eq!(world.view::<Status>("/api/v1/status").await.unserved, []);

    // Without `keep_last`, even the last backend is drained.
    run_command(&world, CommandKind::Drain, json!({ "backend": last })).await.unwrap();
    assert!(!served(world.at(8001)).await);
    let unserved = world.view::<Status>("/api/v1/status").await.unserved;
    let found: Vec<_> = unserved.iter().map(|one| (&*one.rule, &*one.why)).collect();
    assert_eq!(found, [("web", "2 drained: clients are rejected")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn who_asks_behind_a_command_sees_its_effect_and_hears_when_a_restart_forgets_it() {
    let (one, other) = (Backend::echo().await, Backend::echo().await);
    let host = host();
    let world = World::start(host, &web_rule(host, &backends_of(&[&one, &other]))).await;
    let address = one.address.to_string();
    let forgotten = "will be lost if the node restarts";
    for _ in 0..20 {
        let about = json!({ "backend": address });
        let done = run_command(&world, CommandKind::Drain, about.clone()).await.unwrap();
        assert!(done.contains(forgotten), "{done}");
        assert_eq!(state_of(&world, &one).await, "drain");
        let done = run_command(&world, CommandKind::Undrain, about).await.unwrap();
        assert!(!done.contains(forgotten), "{done}");
        assert_eq!(state_of(&world, &one).await, "up");
        let client = json!({ "client": "127.0.0.1" });
        run_command(&world, CommandKind::Ban, client.clone()).await.unwrap();
        assert!(!served(world.at(8001)).await);
        run_command(&world, CommandKind::Unban, client).await.unwrap();
        assert!(served(world.at(8001)).await);
    }
    run_command(&world, CommandKind::Remove, json!({ "backend": address })).await.unwrap();
    assert_eq!(state_of(&world, &one).await, "gone");
}

#[tokio::test(flavor = "multi_thread")]
async fn backends_are_added_weighed_and_removed_on_all_nodes_and_a_reload_of_that_very_one_ends_it()
{
    let (first, second) = (Backend::echo().await, Backend::echo().await);
    let nothing = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let check = ", health_check: { interval: 50ms, timeout: 100ms, rise: 1, fall: 1 }";
    let hosts = [host(), host()];
    let file =
        |at: usize, list: String, more: &str| text(at, &hosts, &format!("{list}{check}{more}"), "");
    let one = backends_of(&[&first]);
    let mut nodes = Vec::new();
    for (at, host) in hosts.iter().enumerate() {
        nodes.push(World::start(*host, &file(at, one.clone(), "")).await);
    }
    all_see(&nodes).await;
    let mut live = Caller::connect(nodes[0].at(8001)).await.unwrap();
    assert!(live.echoes().await);

    // Add a reachable and an unreachable backend. Only the first is used.
    let address = second.address.to_string();
    run_command(&nodes[0], CommandKind::Add, json!({ "backend": address })).await.unwrap();
    run_command(
        &nodes[1],
        CommandKind::Add,
        json!({ "backend": nothing.to_string(), "rule": "web" }),
    )
    .await
    .unwrap();
    for node in &nodes {
        until("the added one is up", || async { state_of(node, &second).await == "up" }).await;
        let shown: Backends = node.view("/api/v1/backends").await;
        until("the dead one is there", || async {
            let shown: Backends = node.view("/api/v1/backends").await;
            shown.backends.len() == 3
        })
        .await;
        assert!(shown.backends.iter().any(|b| b.address == first.address.to_string()));
        for _ in 0..6 {
            assert!(served(node.at(8001)).await);
        }
    }
    let again =
        run_command(&nodes[1], CommandKind::Add, json!({ "backend": address })).await.unwrap_err();
    assert!(again.contains("has") && again.contains("already"), "{again}");

    let weight = json!({ "backend": address, "weight": 7 });
    run_command(&nodes[1], CommandKind::SetWeight, weight).await.unwrap();
    run_command(&nodes[0], CommandKind::Remove, json!({ "backend": nothing.to_string() }))
        .await
        .unwrap();
    for node in &nodes {
        until("weight and removal are shown", || async {
            let shown: Backends = node.view("/api/v1/backends").await;
            shown.backends.len() == 2 && shown.backends[1].weight == 7
        })
        .await;
    }
    // Removing a configured backend leaves its connections open.
    run_command(&nodes[1], CommandKind::Remove, json!({ "backend": first.address.to_string() }))
        .await
        .unwrap();
    for node in &nodes {
        until("it is gone", || async { state_of(node, &first).await == "gone" }).await;
        assert!(served(node.at(8001)).await);
    }
    assert!(live.echoes().await, "a removal ended a live connection");
    let last = run_command(&nodes[0], CommandKind::Remove, json!({ "backend": address }))
        .await
        .unwrap_err();
    assert!(last.contains("the last backend of web"), "{last}");

    // An unrelated reload keeps the override. A reload that changes the backend ends it on that
    // node.
    assert_eq!(nodes[0].reload(&file(0, one.clone(), ", idle_timeout: 5m")).await, Reload::Applied);
    assert_eq!(state_of(&nodes[0], &first).await, "gone");
    let changed = format!("backends: [{{ address: \"{}\", weight: 2 }}]", first.address);
    assert_eq!(nodes[0].reload(&file(0, changed, "")).await, Reload::Applied);
    assert_eq!(state_of(&nodes[0], &first).await, "up");
    assert_eq!(state_of(&nodes[1], &first).await, "gone");
    let status: Status = nodes[0].view("/api/v1/status").await;
    let idle = status.overlay.iter().find(|act| act.act == "remove").unwrap();
    assert!(idle.idle.is_some(), "{idle:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn overrides_outlive_the_restart_of_one_node_and_of_all() {
    let backend = Backend::echo().await;
    let rule = backends_of(&[&backend]);
    let hosts = [host(), host()];
    let home = tempfile::tempdir().unwrap();
    let start = async |at: usize| {
        let state = format!(", state_dir: \"{}/n{at}\"", home.path().display());
        World::start(hosts[at], &text(at, &hosts, &rule, &state)).await
    };
    let (first, second) = (start(0).await, start(1).await);
    let nodes = [first, second];
    all_see(&nodes).await;
    let [first, second] = nodes;
    run_command(&first, CommandKind::Ban, json!({ "client": "127.0.0.9" })).await.unwrap();
    run_command(&second, CommandKind::Ban, json!({ "client": "127.0.0.8", "for": "1h" }))
        .await
        .unwrap();
    for node in [&first, &second] {
        until("both are banned", || async {
            let bans: Bans = node.view("/api/v1/bans").await;
            bans.bans.len() == 2
        })
        .await;
    }
    // One node restarts while the other is running.
    drop(second);
    let second = start(1).await;
    assert!(!served_from("127.0.0.9", second.at(8001)).await, "its first connection was let in");
    assert!(served_from("127.0.0.7", second.at(8001)).await);

    // All nodes stop together, so the first to restart has no peer.
    drop(first);
    drop(second);
    let first = start(0).await;
    assert!(!served_from("127.0.0.9", first.at(8001)).await);
    assert!(!served_from("127.0.0.8", first.at(8001)).await);
    let bans: Bans = first.view("/api/v1/bans").await;
    let left: Vec<bool> = bans.bans.iter().map(|ban| ban.left_s.is_some()).collect();
    assert_eq!(left, [true, false], "{bans:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_cluster_takes_the_same_commands_and_explains_refusals() {
    let (one, other) = (Backend::echo().await, Backend::echo().await);
    let host = host();
    let rules = format!(
        "rules:\n  - {{ name: web, listen: \"{host}:8001\", {} }}\n  - {{ name: api, listen: \"{host}:8002\", {} }}\n",
        backends_of(&[&one]),
        backends_of(&[&one, &other]),
    );
    let world = World::start(host, &rules).await;
    run_command(&world, CommandKind::Ban, json!({ "client": "127.0.0.1", "for": "2s" }))
        .await
        .unwrap();
    until("refused", || async { !served(world.at(8001)).await }).await;
    until("and served when its time is over", || async { served(world.at(8001)).await }).await;

    let (address, both) = (other.address.to_string(), one.address.to_string());
    for (kind, body, expected) in [
        (CommandKind::Ban, json!({ "client": "0.0.0.0/0" }), "--wide"),
        (CommandKind::Ban, json!({ "client": "here" }), "neither an address nor a network"),
        (CommandKind::Unban, json!({ "client": "10.0.0.1" }), "is not banned"),
        (CommandKind::Drain, json!({ "backend": "10.0.0.1:80" }), &*format!("{both} (web)")),
        (CommandKind::Drain, json!({ "backend": &address, "rule": "wbe" }), "available: web, api"),
        (CommandKind::Undrain, json!({ "backend": &address }), "is not drained"),
        (CommandKind::Add, json!({ "backend": "10.0.0.1:80" }), "select a rule with `--rule`"),
        (CommandKind::Add, json!({ "backend": format!("{host}:8001"), "rule": "web" }), "a loop"),
        (CommandKind::SetWeight, json!({ "backend": &both, "weight": 1 }), "several rules"),
        (CommandKind::Remove, json!({ "backend": &both, "rule": "web" }), "the last backend"),
    ] {
        let denied = run_command(&world, kind, body.clone()).await.unwrap_err();
        assert!(denied.contains(expected), "{body}: {denied}");
    }
    // The command applies to every rule that has the backend.
    let done = run_command(&world, CommandKind::Drain, json!({ "backend": &both })).await.unwrap();
    assert!(
        done.contains("in web, api; no other backend is available, so clients of web "),
        "{done}"
    );
    assert!(!served(world.at(8001)).await);
    assert!(served(world.at(8002)).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn bans_and_drains_do_not_wait_for_a_reload_that_waits_for_its_checks() {
    let (one, other) = (Backend::echo().await, Backend::echo().await);
    // This listener accepts the health check's connection and never responds.
    let dumb = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let host = host();
    let web = web_rule(host, &backends_of(&[&one, &other]));
    let world = World::start(host, &web).await;
    let hangs = format!(
        "{web}  - {{ name: hangs, listen: \"{host}:8002\", backends: [\"{}\"], health_check: {{ type: http, timeout: 1h }} }}\n",
        dumb.local_addr().unwrap()
    );
    let commands = async {
        let asked = tokio::task::spawn_blocking(move || dumb.accept().unwrap());
        let _asked = timeout(SOON, asked).await.unwrap().unwrap();
        // The first command waits for the reload, but does not block the others.
        run_command(
            &world,
            CommandKind::SetWeight,
            json!({ "backend": one.address.to_string(), "weight": 7 }),
        )
        .await
        .unwrap();
        run_command(&world, CommandKind::Drain, json!({ "backend": one.address.to_string() }))
            .await
            .unwrap();
        until("it is drained", || async { state_of(&world, &one).await == "drain" }).await;
        run_command(&world, CommandKind::Ban, json!({ "client": "127.0.0.1" })).await.unwrap();
        until("the client is refused", || async { !served(world.at(8001)).await }).await;
    };
    tokio::select! {
        _ = world.reload(&hangs) => panic!("the reload did not wait"),
        () = commands => {}
    }
    // The reload is abandoned, and the pending change is applied.
    until("the weight is changed", || async {
        let shown: Backends = world.view("/api/v1/backends").await;
        shown.backends.iter().any(|backend| backend.weight == 7)
    })
    .await;
    assert_eq!(state_of(&world, &one).await, "drain");
}

/// The dashboard refers to a backend by address, and operators refer to it by name.
#[tokio::test(flavor = "multi_thread")]
async fn a_backend_of_a_name_is_drained_undrained_and_weighed_by_its_name_and_its_address() {
    let (one, other) = (Backend::echo().await, Backend::echo().await);
    let (host, address) = (host(), one.address.to_string());
    let name = format!("localhost:{}", one.address.port());
    let rule = format!("backends: [\"{name}\", \"{}\"]", other.address);
    let world = World::start(host, &web_rule(host, &rule)).await;
    until("the name has its address", || async { state_of(&world, &one).await == "up" }).await;
    for drained in [&name, &address] {
        for undrained in [&name, &address] {
            let case = format!("drained as {drained}, undrained as {undrained}");
            run_command(&world, CommandKind::Drain, json!({ "backend": drained })).await.unwrap();
            assert_eq!(state_of(&world, &one).await, "drain", "{case}");
            let overview: Overview = world.view("/api/v1/overview").await;
            let why = overview.backends.iter().find(|row| row.address == address);
            assert!(
                why.unwrap().why.as_ref().unwrap().starts_with("override issued on"),
                "{case}: {why:?}"
            );
            let shown = shown_config::yaml(&world).await;
            assert!(shown.contains("# drained at"), "{case}: {shown}");
            let done =
                run_command(&world, CommandKind::Undrain, json!({ "backend": undrained })).await;
            assert_eq!(done.unwrap(), format!("{undrained} is back in service in web"));
            assert_eq!(state_of(&world, &one).await, "up", "{case}");
            assert_eq!(world.view::<Status>("/api/v1/status").await.overlay, [], "{case}");
        }
    }
    for (known_as, weight) in [(&address, 3), (&name, 4), (&address, 1)] {
        let body = json!({ "backend": known_as, "weight": weight });
        run_command(&world, CommandKind::SetWeight, body).await.unwrap();
        let shown: Backends = world.view("/api/v1/backends").await;
        assert_eq!((&shown.backends[0].name, shown.backends[0].weight), (&name, weight));
    }
    run_command(&world, CommandKind::Remove, json!({ "backend": address })).await.unwrap();
    assert_eq!(state_of(&world, &one).await, "gone");
    run_command(&world, CommandKind::Add, json!({ "backend": name })).await.unwrap();
    until("it is back", || async { state_of(&world, &one).await == "up" }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_that_a_rule_has_by_its_name_or_its_address_is_not_added_by_the_other() {
    let backend = Backend::echo().await;
    let address = backend.address.to_string();
    let name = format!("localhost:{}", backend.address.port());
    for (there, added) in [(&address, &name), (&name, &address)] {
        let host = host();
        let world = World::start(host, &web_rule(host, &format!("backends: [\"{there}\"]"))).await;
        until("it is up", || async { state_of(&world, &backend).await == "up" }).await;
        let refused = run_command(&world, CommandKind::Add, json!({ "backend": added })).await;
        let refused = refused.unwrap_err();
        let expected = format!("web already has {added}, as {there}; change its weight with ");
        assert!(refused.contains(&expected), "{refused}");
        let shown: Backends = world.view("/api/v1/backends").await;
        assert_eq!(shown.backends.len(), 1);
    }
    // A rule cannot be added as its own backend, under any name.
    let (host, port) = (host(), free_port(Ipv4Addr::UNSPECIFIED.into()));
    let rule = format!(
        "rules: [{{ name: web, listen: \"0.0.0.0:{port}\", {} }}]\n",
        backends_of(&[&backend])
    );
    let world = World::start(host, &rule).await;
    for itself in [format!("127.0.0.1:{port}"), format!("localhost:{port}")] {
        let refused = run_command(&world, CommandKind::Add, json!({ "backend": itself })).await;
        assert!(refused.as_ref().is_err_and(|why| why.contains("a loop")), "{refused:?}");
    }
    // A configuration may list a backend twice. The second entry reports why it gets no traffic.
    let host = crate::world::host();
    let twice = format!("backends: [\"{address}\", \"{name}\"]");
    let world = World::start(host, &web_rule(host, &twice)).await;
    until("it is told", || async {
        let shown: Backends = world.view("/api/v1/backends").await;
        let why = "all of its addresses belong to other backends in this pool";
        shown.backends[0].state == "up" && shown.backends[1].last_check == why
    })
    .await;
}
