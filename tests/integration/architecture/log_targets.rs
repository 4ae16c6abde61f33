//! Log targets do not depend on where the code is located.

use super::source::sources;

/// Released log targets, which existing `log.level` settings may select.
const LOG_TARGETS: &[&str] = &[
    "admin::server",
    "base::tasks",
    "cluster::driver",
    "cluster::handle",
    "cluster::machine::clones",
    "cluster::machine::join",
    "cluster::machine",
    "cluster::machine::sync",
    "cluster::machine::tickets",
    "cluster::machine::upkeep",
    "cluster::shell",
    "cluster::state::dir",
    "cluster::state::keeper",
    "cluster::streams",
    "net::resolver",
    "net::tls::originate",
    "node::acts",
    "node::boot",
    "node::drain",
    "node::expiry",
    "node::orders",
    "node::reload",
    "node::run",
    "proxy::access_log",
    "proxy::life",
    "proxy::tale",
    "proxy::worker",
    "upstream::core",
    "upstream::pool",
];

#[test]
fn released_log_targets_still_exist() {
    let sources = sources();
    let missing: Vec<&&str> = LOG_TARGETS
        .iter()
        .filter(|target| {
            let literal = format!("\"tidegate::{target}\"");
            !sources.iter().any(|source| source.text.contains(&literal))
        })
        .collect();
    assert!(missing.is_empty(), "no events have these targets any more: {missing:?}");
}

/// An event's default target starts with the name of its crate, which `log.level` filters such as
/// `tidegate::cluster=debug` would not select.
#[test]
fn events_outside_the_main_crate_name_their_target() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| source.path.starts_with("crates/")) {
        let code: String = source.code().map(|(_, line)| line.trim()).collect();
        let names_target = |call: &str| {
            let after_name =
                call.trim_start_matches(|c: char| c.is_alphabetic() || "_$".contains(c));
            call.starts_with("field::") || after_name.starts_with("!(target: ")
        };
        if !code.split("tracing::").skip(1).all(names_target) {
            violations.push(source.path.clone());
        }
    }
    assert!(violations.is_empty(), "events without `target: LOG_TARGET`: {violations:#?}");
}
