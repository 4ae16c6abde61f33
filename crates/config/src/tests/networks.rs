//! `networks:` and its files.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use proptest::prelude::*;
use tidegate_limits::{Access, AccessPlan, NetworkSet};

use super::*;
use crate::schema::Kind;

/// Names the list `cdn` in every setting that takes networks.
const EVERY_USE: &str = "
networks: { cdn: [{ file: cdn.txt }, 10.0.0.0/8] }
trusted_proxies: [cdn]
rules:
  - listen: 8001
    backends: ['127.0.0.1:1']
    proxy_protocol: { accept: true }
    access: { allow: cdn }
    rate_limit: { requests_per_second: 1, exempt: cdn }
  - listen: 8002
    protocol: http
    client_ip_header: { name: C-IP, from: cdn }
    auth: { forward: 'http://127.0.0.1:2', exempt: cdn }
    auto_ban: { status: 401, count: 2, window: 1m, duration: 1m, exempt: cdn }
    rate_limit: [{ requests_per_second: 1 }, { requests_per_second: 2, exempt: cdn }]
    block: [{ match: { client: cdn } }, { unless: { client: cdn } }]
    shared_limits: { all: { requests_per_second: 1, exempt: cdn } }
    routes:
      - match: { client: cdn }
        access: { deny: cdn }
        rate_limit: { requests_per_second: 1, exempt: cdn }
        respond: 200
";

fn load_list(dir: &Path, content: impl AsRef<[u8]>) -> Result<Plan, String> {
    fs::write(dir.join("cdn.txt"), content).unwrap();
    parse(EVERY_USE, "lb.yaml", dir).map(|loaded| loaded.plan).map_err(|errors| errors.to_string())
}

/// Makes the tests of `EVERY_USE` fail for a new setting that keeps a stale list.
#[test]
fn example_has_every_key_that_can_name_a_list() {
    // Rules and routes share their keys. An error in `exempt` may name only its section.
    let key_of = |field: &str| {
        let key = field.replace(char::is_numeric, "").replace("routes[].", "").replace("[]", "");
        key.trim_end_matches(".exempt").to_owned()
    };
    let mut in_schema = BTreeSet::new();
    for site in guards::key_sites() {
        if let Kind::Text(check) = site.item_kind()
            && check("cdn").is_ok()
            && check("10.0.0.0/33").is_err_and(|error| error.message.contains("is not a network"))
        {
            in_schema.insert(key_of(&site.field));
        }
    }
    // `key_sites` does not descend into maps.
    in_schema.insert(key_of("rules.shared_limits.all.exempt"));
    let errors = load_invalid(&EVERY_USE.replace("cdn: [{ file: cdn.txt },", "other: ["));
    assert_eq!(BTreeSet::from_iter(errors.iter().map(|error| key_of(&error.field))), in_schema);
}

#[test]
fn edited_file_gives_the_same_rules_as_a_fresh_load() {
    let dir = tempfile::tempdir().unwrap();
    let old = load_list(dir.path(), "192.0.2.0/24").unwrap();
    assert_eq!(old.material_files(), [dir.path().join("cdn.txt")]);
    let fresh = load_list(dir.path(), "2001:db8::/32").unwrap();
    let (reloaded, errors) = old.reload_material();
    assert!(errors.is_empty() && old.rules != fresh.rules && old.digest != fresh.digest);
    assert_eq!((reloaded.rules, reloaded.digest), (fresh.rules, fresh.digest));
}

#[test]
fn rate_limits_refer_to_a_list_instead_of_copying_it() {
    let dir = tempfile::tempdir().unwrap();
    let plan = load_list(dir.path(), "192.0.2.0/24").unwrap();
    let (tcp, http) = (&plan.rules[0], plan.rules[1].http.as_ref().unwrap());
    let of_requests =
        [&http.rate_limits[1], &http.shared_limits[0].plan, &http.routes[0].rate_limits[0]];
    let of_requests = of_requests.map(|plan| (&plan.limit, &plan.clients));
    let of_connections = (tcp.rate_limit.as_ref().unwrap(), &tcp.limit_clients);
    for (limit, clients) in of_requests.into_iter().chain([of_connections]) {
        assert!(limit.exempt.is_empty());
        assert!(clients.exempt.has_list(&plan.rules.network_lists()[0]));
        assert!(clients.exempt.contains([10, 0, 0, 1].into()));
    }
}

#[test]
fn spellings_of_a_file_are_equivalent() {
    let dir = tempfile::tempdir().unwrap();
    let digest = |content: &[u8]| load_list(dir.path(), content).unwrap().digest;
    let expected = digest(b"192.0.2.0/24\n2001:db8::1\n");
    for text in [
        "\u{feff}# ranges\r\n\r\n192.0.2.0/24 ; SBL1\r\n\t2001:DB8::1/128 # one",
        "2001:db8::1\r192.0.2.9/24\r::ffff:192.0.2.0/120",
        "\"192.0.2.0/24\",\n\u{feff}2001:db8::1\u{a0};\n,,\n",
    ] {
        assert_eq!(digest(text.as_bytes()), expected, "{text}");
        let utf16 =
            Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(digest(&utf16), expected, "{text}");
    }
}

#[test]
fn invalid_lines_are_reported_with_their_numbers() {
    let dir = tempfile::tempdir().unwrap();
    let errors = load_list(dir.path(), "\r\n10.0.0.0/33\r\n10.0.0.1;10.0.0.2\n10.0.0.1 - 10.0.0.9")
        .unwrap_err();
    for expected in
        ["txt:2: the line is not", "txt:3: the line has more", "txt:4: the line continues"]
    {
        assert!(errors.contains(expected), "{errors}");
    }
}

#[test]
fn every_use_of_an_unknown_name_is_an_error() {
    let errors = error_lines(&EVERY_USE.replace("cdn: [{ file: cdn.txt },", "other: ["));
    assert_eq!(errors[0], "3 trusted_proxies[0]: `cdn` is not a network or the name of a list");
    assert_eq!(errors.len(), EVERY_USE.matches("cdn").count() - 2, "{errors:#?}");
}

#[test]
fn route_behind_a_wider_network_is_an_error() {
    let config = |first: &str, second: &str| {
        let route = |name| format!("{{ match: {{ client: {name} }}, respond: 200 }}");
        let rule = rule(&format!("protocol: http\nroutes: [{}, {}]", route(first), route(second)));
        rule + "networks: { wide: 10.0.0.0/8, narrow: [10.1.0.0/16] }"
    };
    assert_eq!(load_valid(&config("narrow", "wide")).warnings, []);
    assert!(error_lines(&config("wide", "narrow"))[0].contains("matches the same requests"));
}

#[test]
fn files_of_a_directory_can_each_define_lists() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("a.yaml"),
        rule("access: { allow: [a, b] }") + "networks: { a: 10.0.0.1 }",
    )
    .unwrap();
    fs::write(dir.path().join("b.yaml"), "networks: { b: 10.0.0.2 }").unwrap();
    let plan = load(dir.path()).unwrap().plan;
    assert_eq!(
        [1, 2, 3].map(|n| plan.rules[0].access.allows([10, 0, 0, n].into())),
        [true, true, false]
    );
}

/// An address from a small range of each family, so that networks overlap.
fn address(n: u8) -> IpAddr {
    let ip = Ipv4Addr::new(10, 0, 0, n);
    if n < 128 { ip.into() } else { ip.to_ipv6_compatible().into() }
}

fn networks() -> impl Strategy<Value = Vec<IpNet>> {
    let network = (any::<u8>(), 0..8_u8).prop_map(|(n, host_bits)| {
        IpNet::new_assert(address(n), IpNet::from(address(n)).prefix_len() - host_bits)
    });
    prop::collection::vec(network, 1..30)
}

proptest! {
    #[test]
    fn overlap_agrees_with_a_scan(listed in networks(), others in networks()) {
        let set = NetworkSet::from(listed.clone());
        for other in others {
            let expected = listed.iter().any(|net| net.contains(&other) || other.contains(net));
            prop_assert_eq!(set.overlaps(other), expected);
        }
    }

    #[test]
    fn indexed_lookup_agrees_with_a_scan(allow in networks(), deny in networks()) {
        let access = Access::new(&AccessPlan { allow: allow.clone(), deny: deny.clone() });
        for ip in (0..=255).map(address) {
            let longest = |list: &[IpNet]| {
                list.iter().filter(|network| network.contains(&ip)).map(IpNet::prefix_len).max()
            };
            prop_assert_eq!(access.allows(ip), longest(&allow) > longest(&deny));
        }
    }
}
