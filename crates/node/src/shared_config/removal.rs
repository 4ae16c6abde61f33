//! Detects a change that takes sites offline in bulk. The usual cause is an apply of one file
//! instead of the directory with all sites.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::SocketAddr;

use tidegate_base::common::text::phrases::{list_up_to, pluralize, short_list};
use tidegate_config::Plan;
use tidegate_http::route::HostPattern;
use tidegate_proxy::RuleSpec;

/// A change that removes fewer hosts from a rule is ordinary, unless it removes all of them.
const MIN_BULK_HOSTS: usize = 5;
/// Maximum number of rules that the error describes.
const MAX_LISTED_RULES: usize = 3;

/// Checks that the change from `old` to `new` is safe without `--allow-removal`.
///
/// # Errors
/// A rule loses all of its hosts or most of many, or a single file replaces a directory and lacks
/// any of its hosts or rules.
pub(super) fn check_removals(old: &Plan, new: &Plan) -> Result<(), String> {
    let (before, after) = (HostIndex::new(old), HostIndex::new(new));
    let loses_directory =
        !old.written.rule_files().is_empty() && new.written.rule_files().is_empty();
    let mut removals = Vec::new();
    for rule in old.rules.iter() {
        let hosts = hosts(rule);
        let is_lost = |host: &&str| !is_still_served(host, rule, &before, &after);
        let lost = Vec::from_iter(hosts.iter().map(String::as_str).filter(is_lost));
        let is_bulk = lost.len() == hosts.len()
            || lost.len() >= MIN_BULK_HOSTS && 2 * lost.len() > hosts.len();
        if !lost.is_empty() && (is_bulk || loses_directory) {
            let (count, total) = (lost.len(), pluralize(hosts.len(), "host"));
            removals.push(format!(
                "{count} of {total} from rule {} ({})",
                rule.name,
                short_list(lost)
            ));
        }
    }
    if loses_directory && removals.is_empty() {
        removals = removed_rules(old, new);
    }
    if removals.is_empty() {
        return Ok(());
    }
    let cause = if loses_directory {
        ", because it replaces a directory with a single file; apply the whole directory, or add"
    } else {
        "; add"
    };
    Err(format!(
        "this change removes {}{cause} `--allow-removal` if the removal is intended",
        list_up_to(MAX_LISTED_RULES, removals)
    ))
}

/// Describes the lost rules, such as a TCP rule, which no host identifies. A rule is not lost if
/// another rule takes over one of its sockets.
fn removed_rules(old: &Plan, new: &Plan) -> Vec<String> {
    let names: HashSet<_> = new.rules.iter().map(|rule| &rule.name).collect();
    let kept_sockets: HashSet<_> = new.rules.iter().flat_map(sockets).collect();
    let mut removals = Vec::new();
    for rule in old.rules.iter() {
        let is_kept = names.contains(&rule.name)
            || sockets(rule).into_iter().any(|socket| kept_sockets.contains(&socket));
        if !is_kept {
            removals.push(format!("rule {}", rule.name));
        }
    }
    removals
}

/// Each listen address of `rule`, and whether it is for UDP. A TCP and a UDP rule can share an address.
fn sockets(rule: &RuleSpec) -> Vec<(SocketAddr, bool)> {
    rule.all_listeners().map(|address| (address, rule.udp.is_some())).collect()
}

/// The rules of a plan that name each host.
struct HostIndex<'a> {
    rules_by_host: HashMap<String, Vec<&'a RuleSpec>>,
    /// Each host with the name of each of its rules.
    entries: HashSet<(String, &'a str)>,
}

impl<'a> HostIndex<'a> {
    fn new(plan: &'a Plan) -> Self {
        let mut index = HostIndex { rules_by_host: HashMap::new(), entries: HashSet::new() };
        for rule in plan.rules.iter() {
            for host in hosts(rule) {
                index.entries.insert((host.clone(), &*rule.name.0));
                index.rules_by_host.entry(host).or_default().push(rule);
            }
        }
        index
    }

    fn rules(&self, host: &str) -> &[&'a RuleSpec] {
        self.rules_by_host.get(host).map_or(&[][..], Vec::as_slice)
    }

    fn contains(&self, host: &str, rule: &RuleSpec) -> bool {
        self.entries.contains(&(host.to_owned(), &*rule.name.0))
    }
}

/// Whether a `host` of the old `rule` has stayed or moved. A route that already existed elsewhere
/// does not replace the site: it is typically a redirect on port 80, or a wildcard's error page.
fn is_still_served(
    host: &str,
    rule: &RuleSpec,
    before: &HostIndex<'_>,
    after: &HostIndex<'_>,
) -> bool {
    let is_new_in_a_rule =
        |pattern: &str| after.rules(pattern).iter().any(|other| !before.contains(pattern, other));
    let mut wildcards = host.match_indices('.').map(|(dot, _)| format!("*{}", &host[dot..]));
    after.contains(host, rule)
        || is_new_in_a_rule(host)
        || after.rules(host).iter().any(|other| has_common_port(rule, other))
        || wildcards.any(|wildcard| is_new_in_a_rule(&wildcard))
}

fn has_common_port(old: &RuleSpec, new: &RuleSpec) -> bool {
    let ports: HashSet<u16> = old.all_listeners().map(|address| address.port()).collect();
    new.all_listeners().any(|address| ports.contains(&address.port()))
}

/// The host names in the HTTP and TLS routes of `rule`, without ports.
fn hosts(rule: &RuleSpec) -> BTreeSet<String> {
    let http_routes = rule.http.iter().flat_map(|http| &http.routes);
    let tls_routes = rule.tls.iter().flat_map(|tls| &tls.routes);
    let written = http_routes
        .flat_map(|route| &route.matches.hosts)
        .chain(tls_routes.filter_map(|route| route.server_name.as_ref()));
    let patterns = written.flat_map(|host| HostPattern::parse(host));
    patterns.map(|pattern| pattern.without_port().to_string()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    /// An HTTP rule with a route for each of the space-separated `hosts`, and a catch-all route.
    fn rule(name: &str, port: u16, hosts: &str) -> String {
        let route = |host| format!("{{ match: {{ host: '{host}' }}, respond: 200 }}, ");
        let routes: String = hosts.split_whitespace().map(route).collect();
        format!(
            "  - {{ name: {name}, listen: {port}, protocol: http, routes: [{routes}{{ respond: 404 }}] }}\n"
        )
    }

    fn web(hosts: &str) -> String {
        rule("web", 8080, hosts)
    }

    fn plan(rules: &str) -> Plan {
        let loaded = tidegate_config::parse(&format!("rules:\n{rules}"), "lb.yaml", Path::new(""));
        loaded.unwrap_or_else(|errors| panic!("{errors}")).plan
    }

    #[test]
    fn ordinary_changes_are_allowed() {
        let tcp = "  - { name: db, listen: 5432, backends: ['b:1'] }\n";
        for (case, old, new) in [
            ("one of two", web("a b"), web("a")),
            ("most of few", web("a b c d e"), web("a")),
            ("half of many", web("a b c d e f g h i j"), web("a b c d e")),
            ("rule without hosts", web("a") + tcp, web("a")),
            ("renamed rule", web("a b"), rule("www", 9090, "a b")),
            (
                "moved hosts",
                web("a b") + &rule("api", 81, "c"),
                web("") + &rule("api", 81, "a b c"),
            ),
            ("new wildcard", web("a.test b.c.test"), web("*.test")),
            ("other spelling", web("A.test."), web("a.test:8080")),
            (
                "merged rules",
                web("a") + &rule("plain", 81, "a"),
                web("a").replace("8080", "[8080, 81]"),
            ),
        ] {
            assert_eq!(check_removals(&plan(&old), &plan(&new)), Ok(()), "{case}");
        }
    }

    #[test]
    fn bulk_removals_are_rejected() {
        let plain = rule("plain", 81, "a b");
        let passthrough = "  - { name: tls, listen: 8443, backends: [], tls: { mode: passthrough, \
                           routes: [{ server_name: a.test, backends: ['b:1'] }] } }\n";
        for (old, new, expected) in [
            (
                web("a b"),
                web(""),
                "removes 2 of 2 hosts from rule web (a, b); add `--allow-removal`",
            ),
            (web("a"), web("b"), "1 of 1 host from rule web (a)"),
            (
                web("a b c d e f g h i"),
                web("f g h i"),
                "5 of 9 hosts from rule web (a, b, c and 2 more)",
            ),
            (web("a b"), rule("www", 8080, ""), "2 of 2 hosts from rule web"),
            (web("a b") + &plain, web("") + &plain, "2 of 2 hosts from rule web"),
            (web("a.x b.x c.x d.x e.x *.x"), web("*.x"), "5 of 6 hosts"),
            (web("") + passthrough, web(""), "from rule tls (a.test)"),
        ] {
            let error = check_removals(&plan(&old), &plan(&new)).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn single_file_must_keep_every_rule_of_a_directory() {
        let rule = |name: &str, protocol: &str| {
            format!(
                "  - {{ name: {name}, listen: '127.0.0.1:5353', protocol: {protocol}, \
                 backends: ['127.0.0.1:53'] }}\n"
            )
        };
        let (tcp, udp) = (rule("stream", "tcp"), rule("datagram", "udp"));
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("tcp.yaml"), format!("rules:\n{tcp}")).unwrap();
        fs::write(dir.path().join("udp.yaml"), format!("rules:\n{udp}")).unwrap();
        let old = tidegate_config::load(dir.path()).unwrap().plan;
        for (kept, expected) in [(&tcp, "removes rule datagram,"), (&udp, "removes rule stream,")] {
            let error = check_removals(&old, &plan(kept)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        let renamed = rule("dns", "tcp") + &udp;
        assert_eq!(check_removals(&old, &plan(&renamed)), Ok(()));
    }

    #[test]
    fn single_file_must_keep_every_host_of_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let site = "rules: [{ extend: web, routes: [{ match: { host: shop }, respond: 200 }] }]";
        fs::write(dir.path().join("web.yaml"), format!("rules:\n{}", web("a b"))).unwrap();
        fs::write(dir.path().join("shop.yaml"), site).unwrap();
        let old = tidegate_config::load(dir.path()).unwrap().plan;
        let error = check_removals(&old, &plan(&web("a b"))).unwrap_err();
        assert!(error.contains("(shop)") && error.contains("apply the whole directory"), "{error}");
        assert_eq!(check_removals(&old, &plan(&web("a b shop"))), Ok(()));

        fs::remove_file(dir.path().join("shop.yaml")).unwrap();
        assert_eq!(check_removals(&old, &tidegate_config::load(dir.path()).unwrap().plan), Ok(()));
    }
}
