//! Backends that pass the host and the path to a URL parser cannot be led to a protected route.

use super::auth::{basic_auth, forward_auth_plan, forward_plan, get_request};
use super::route_bypass::{open_route, restricted_route};
use crate::proxy::http::*;

/// Restricts `/admin` and the host `admin.example`, and puts `/sso` behind forward auth.
async fn start_proxy(backend: &Backend) -> Proxy {
    let mut by_host = restricted_route("/", backend);
    by_host.matches.hosts = vec!["admin.example".into()];
    let mut sso = open_route("/sso", backend);
    Arc::make_mut(&mut sso.options).auth =
        Some(Arc::new(forward_auth_plan(forward_plan(backend.address))));
    let mut plan = http_plan(&[backend.address]);
    plan.http.as_mut().unwrap().routes = vec![restricted_route("/admin", backend), by_host, sso];
    Proxy::start(plan).await
}

#[tokio::test]
async fn leading_slashes_are_merged_if_the_rule_has_a_stricter_route() {
    let backend = Backend::echo().await;
    let proxy = start_proxy(&backend).await;
    for (path, forwarded) in [
        ("//public/admin", "/public/admin"),
        ("///public/ADMIN;x//a", "/public/ADMIN;x//a"),
        ("//u@%61dmin.example/a", "/u@%61dmin.example/a"),
        ("//sso/a//b", "/sso/a//b"),
        ("//ad%C2%ADmin.example/a", "/ad%C2%ADmin.example/a"),
        ("/public//admin", "/public//admin"),
        ("//", "/"),
    ] {
        let response = Client::connect(&proxy).await.request(&get_request(path, "")).await;
        assert!(response.contains(&format!("GET {forwarded} HTTP/1.1")), "{path}: {response}");
    }
}

#[tokio::test]
async fn encoded_host_name_is_ambiguous() {
    let backend = Backend::echo().await;
    let proxy = start_proxy(&backend).await;
    for (host, status) in [
        ("%61dmin.example", "400"),
        ("admin%2eexample:80", "400"),
        ("%EF%BD%81dmin.example", "400"),
        ("run%2Fapp.sock", "200"),
    ] {
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n");
        assert_eq!(&Client::connect(&proxy).await.request(&request).await[9..12], status, "{host}");
    }
}

#[tokio::test]
async fn leading_slashes_are_merged_if_the_default_backends_are_stricter() {
    let backend = Backend::echo().await;
    for (auth, forwarded) in [(Some(Arc::new(basic_auth())), "/b/x"), (None, "//b/x")] {
        let mut exempt = open_route("/", &backend);
        exempt.matches.hosts = vec!["a".into()];
        let mut plan = http_plan(&[backend.address]);
        let http = plan.http.as_mut().unwrap();
        http.routes = vec![exempt];
        Arc::make_mut(&mut http.options).auth = auth;
        let proxy = Proxy::start(plan).await;
        let response = Client::connect(&proxy).await.request(&get_request("//b/x", "")).await;
        assert!(response.contains(&format!("GET {forwarded} HTTP/1.1")), "{response}");
    }
}

#[tokio::test]
async fn protected_host_changes_only_paths_that_can_name_it_on_a_shared_backend() {
    let (storage, wiki) = (Backend::echo().await, Backend::echo().await);
    for (protected_backend, path, forwarded) in [
        (&wiki, "//report.txt", "//report.txt"),
        (&wiki, "//my%20files/a", "//my%20files/a"),
        (&wiki, "//wiki.test/a", "//wiki.test/a"),
        (&storage, "//report.txt", "//report.txt"),
        (&storage, "//WIKI.test./a", "/WIKI.test./a"),
        (&storage, "//u@%77iki.test/a", "/u@%77iki.test/a"),
    ] {
        let mut protected = restricted_route("/", protected_backend);
        protected.matches.hosts = vec!["wiki.test".into()];
        let mut plan = http_plan(&[storage.address]);
        plan.http.as_mut().unwrap().routes = vec![protected];
        let proxy = Proxy::start(plan).await;
        let response = Client::connect(&proxy).await.request(&get_request(path, "")).await;
        assert!(response.contains(&format!("GET {forwarded} HTTP/1.1")), "{path}: {response}");
    }
}
