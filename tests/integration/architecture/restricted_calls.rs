//! I/O, the clock and `unsafe` stay in the modules that are responsible for them.

use super::source::{Source, sources};

/// Modules that contain only decision logic, without sockets or a runtime.
const PURE_MODULES: &[&str] = &[
    "base::auth",
    "base::balance",
    "base::health",
    "base::networks",
    "base::pacing",
    "limits",
    "cluster::crdt",
    "http",
];

/// The parts of the `http` crate that are not pure.
const HTTP_IO_MODULES: &[&str] = &["http::cache", "http::client", "http::transport"];

#[test]
fn pure_modules_use_no_runtime_and_no_socket() {
    forbid(
        is_pure,
        &["tokio::", "std::net::Tcp", "std::net::Udp", "std::thread::spawn", "std::fs"],
    );
}

#[test]
fn pure_modules_do_not_import_networking() {
    forbid(is_pure, &["tidegate_net"]);
}

#[test]
fn only_one_file_reads_a_clock() {
    forbid(
        |source| source.path != "crates/base/src/common/time/mod.rs",
        &["Instant::now()", "SystemTime::now()", "UNIX_EPOCH"],
    );
}

/// A listener that bypasses the registry could not be handed to another process.
#[test]
fn listening_sockets_are_bound_through_the_registry() {
    forbid(
        |source| source.is_in(&["node", "cluster", "admin", "proxy"]),
        &["TcpListener::bind(", "bind_listener(", "bind_listeners(", " bind_udp(", "::bind_udp("],
    );
}

/// `getaddrinfo` loads the host's NSS modules, which can crash a static binary.
#[test]
fn names_are_not_resolved_by_libc() {
    forbid(|_| true, &["getaddrinfo", "lookup_host", "ToSocketAddrs", "TcpStream::connect(("]);
}

#[test]
fn every_crate_but_net_forbids_unsafe_code() {
    for source in sources() {
        let is_root = source.path.ends_with("src/lib.rs") || source.path == "src/main.rs";
        if is_root && !source.is_in(&["net"]) {
            assert!(source.text.contains("#![forbid(unsafe_code)]"), "{}", source.path);
        }
    }
}

fn is_pure(source: &Source) -> bool {
    source.is_in(PURE_MODULES) && !source.is_in(HTTP_IO_MODULES)
}

/// Fails if non-test code in a file selected by `applies_to` contains one of `patterns`.
fn forbid(applies_to: impl Fn(&Source) -> bool, patterns: &[&str]) {
    let mut selected = sources();
    selected.retain(applies_to);
    assert!(!selected.is_empty(), "the rule applies to no file");
    let mut violations = Vec::new();
    for source in &selected {
        for (number, line) in source.code() {
            for pattern in patterns.iter().filter(|pattern| line.contains(*pattern)) {
                violations.push(format!("{}:{number}: `{pattern}`", source.path));
            }
        }
    }
    assert!(violations.is_empty(), "forbidden uses:\n{}", violations.join("\n"));
}
