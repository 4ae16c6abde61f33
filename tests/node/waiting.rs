//! Connections and requests that wait for a full backend or for a token while the rule changes.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use tidegate::admin::api_types::Backends;
use tidegate::admin::commands::CommandKind;
use tidegate::node::Reload;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::overrides::run_command;
use crate::support::SOON;
use crate::support::backend::Backend;
use crate::world::{Caller, World, host, served, until};

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_waits_for_a_token_is_served_by_the_limit_that_a_reload_brings() {
    let backend = Backend::echo().await;
    for next in ["requests_per_second: 9", "enabled: false, requests_per_second: 1"] {
        let host = host();
        let limited = |limit: &str| {
            format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [\"{}\"], \
                 rate_limit: {{ {limit}, action: delay, delay_max: 10m }} }}\n",
                backend.address
            )
        };
        let world = World::start(host, &limited("limit: 1, window: 5m")).await;
        assert!(served(world.at(8001)).await);
        let waits = tokio::spawn(served(world.at(8001)));
        until("the second waits, and the first has ended", || async {
            let metrics = world.metrics().await;
            metrics.contains("\ntidegate_connections_total{rule=\"web\"} 2\n")
                && metrics.contains("\ntidegate_connections_active{rule=\"web\"} 1\n")
        })
        .await;
        assert!(!waits.is_finished());
        assert_eq!(world.reload(&limited(next)).await, Reload::Applied);
        assert!(waits.await.unwrap(), "{next}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_that_waits_for_a_full_backend_is_served_by_what_a_reload_or_a_command_brings()
{
    let (one, other) = (Backend::echo().await, Backend::echo().await);
    let host = host();
    let text = |limit: u32, more: &str| {
        format!(
            "rules:\n  - {{ name: web, listen: \"{host}:8001\", backends: [\"{}\"{more}], \
             backend_connection_limit: {limit}, backend_queue: {{ size: 9, timeout: 60s }} }}\n",
            one.address
        )
    };
    let address = other.address.to_string();
    let weightless = format!(", {{ address: \"{address}\", weight: 0 }}");
    let world = World::start(host, &text(1, "")).await;
    for what in ["limit", "backend", "added", "weight"] {
        let before = if what == "weight" { &weightless } else { "" };
        world.reload(&text(1, before)).await;
        let mut holds = Caller::connect(world.at(8001)).await.unwrap();
        assert!(holds.echoes().await);
        let waits = tokio::spawn(served(world.at(8001)));
        let queued = "\ntidegate_queued_connections{rule=\"web\"} 1\n";
        until("it waits", || async { world.metrics().await.contains(queued) }).await;
        let weighs = json!({ "backend": address, "weight": 1 });
        match what {
            "limit" => drop(world.reload(&text(2, "")).await),
            "backend" => drop(world.reload(&text(1, &format!(", \"{address}\""))).await),
            "added" => drop(run_command(&world, CommandKind::Add, weighs).await.unwrap()),
            _ => drop(run_command(&world, CommandKind::SetWeight, weighs).await.unwrap()),
        }
        assert!(waits.await.unwrap(), "{what}: not served");
        if what == "added" {
            run_command(&world, CommandKind::Remove, json!({ "backend": address })).await.unwrap();
            until("it is gone again", || async {
                world.view::<Backends>("/api/v1/backends").await.backends.len() == 1
            })
            .await;
        }
    }
}

/// Responds to each request with `name`. Each response requires a permit from `free`.
pub(crate) async fn answering(name: &'static str, free: &Arc<Semaphore>) -> Backend {
    let free = Arc::clone(free);
    Backend::start(move |mut stream| {
        let free = Arc::clone(&free);
        async move {
            let mut head = Vec::new();
            while let Ok(byte) = stream.read_u8().await {
                head.push(byte);
                if head.ends_with(b"\r\n\r\n") {
                    head.clear();
                    free.acquire().await.unwrap().forget();
                    let length = name.len();
                    let answer =
                        format!("HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{name}");
                    let _ = stream.write_all(answer.as_bytes()).await;
                }
            }
        }
    })
    .await
}

/// Sends a request to `address` and returns the response body.
pub(crate) async fn answer(address: SocketAddr) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    timeout(SOON, stream.read_to_string(&mut answer)).await.expect("no answer in time").unwrap();
    answer.rsplit("\r\n\r\n").next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_waits_for_a_full_backend_outlives_a_reload() {
    let (later, now) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(100)));
    let (old, new) = (answering("old", &later).await, answering("new", &now).await);
    let [old, new] = [&old, &new].map(|backend| format!("backends: [\"{}\"]", backend.address));
    let route = |name: &str, backends: &str| format!("routes: [{{ name: {name}, {backends} }}]");
    for (before, after, served_by) in [
        (old.clone(), new.clone(), "new"),
        (route("a", &old), route("a", &new), "new"),
        // The request was already admitted, although its backends have left the rule.
        (route("a", &old), route("b", &new), "old"),
    ] {
        let host = host();
        let rule = |keys: &str| {
            format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: http, {keys}, \
                 backend_connection_limit: 1, backend_queue: {{ size: 9, timeout: 60s }} }}\n"
            )
        };
        let world = World::start(host, &rule(&before)).await;
        let first = tokio::spawn(answer(world.at(8001)));
        until("it is served", || async {
            let backends = world.view::<Backends>("/api/v1/backends").await.backends;
            backends.iter().any(|backend| backend.active == 1)
        })
        .await;
        let waits = tokio::spawn(answer(world.at(8001)));
        let queued = "\ntidegate_queued_connections{rule=\"web\"} 1\n";
        until("it waits", || async { world.metrics().await.contains(queued) }).await;
        assert_eq!(world.reload(&rule(&after)).await, Reload::Applied);
        if served_by == "old" {
            later.add_permits(2);
        }
        assert_eq!(waits.await.unwrap(), served_by, "{after}");
        if served_by == "new" {
            later.add_permits(1);
        }
        assert_eq!(first.await.unwrap(), "old");
        assert_eq!(answer(world.at(8001)).await, "new");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_that_waits_under_the_limit_of_its_route_outlives_a_reload() {
    let free = Arc::new(Semaphore::new(0));
    let backend = answering("a", &free).await;
    for (after, served_at_once) in [
        ("connection_limit: { total: 2, queue: { size: 9, timeout: 60s } }", true),
        ("connection_limit: { per_client: 9 }", true),
        ("strip_prefix: /", true),
        ("connection_limit: { total: 1, queue: { size: 3, timeout: 60s } }", false),
    ] {
        let host = host();
        let rule = |keys: &str| {
            format!(
                "rules:\n  - {{ name: web, listen: \"{host}:8001\", protocol: http, \
                 routes: [{{ name: a, backends: [\"{}\"], {keys} }}] }}\n",
                backend.address
            )
        };
        let before = "connection_limit: { total: 1, queue: { size: 9, timeout: 60s } }";
        let world = World::start(host, &rule(before)).await;
        let active = |count| {
            let world = &world;
            async move {
                let backends = world.view::<Backends>("/api/v1/backends").await.backends;
                backends.iter().map(|backend| backend.active).sum::<u64>() == count
            }
        };
        let first = tokio::spawn(answer(world.at(8001)));
        until("it is served", || active(1)).await;
        let waits = tokio::spawn(answer(world.at(8001)));
        let queued = "\ntidegate_queued_connections{rule=\"web\"} 1\n";
        until("it waits", || async { world.metrics().await.contains(queued) }).await;
        assert_eq!(world.reload(&rule(after)).await, Reload::Applied, "{after}");
        if served_at_once {
            until("both are served", || active(2)).await;
        }
        free.add_permits(2);
        assert_eq!((first.await.unwrap(), waits.await.unwrap()), ("a".into(), "a".into()));
    }
}
