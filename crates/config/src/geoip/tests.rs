use std::fs;

use tidegate_limits::geoip::{GeoAttribute, GeoValue};
use tidegate_test_support::geoip::{Layout, database};

use super::mmdb;
use crate::{FileKind, Plan, parse};

const NETWORKS: &[(&str, u32, &str)] = &[
    ("192.0.2.0/25", 64500, "DE"),
    ("192.0.2.128/25", 64501, "DE"),
    ("198.51.100.0/24", 0, "ZZ"),
    ("2001:db8::/32", 4_200_000_000, "NO"),
];
const GEOIP: &str = "geoip: { asn: geo.mmdb, country: geo.mmdb }
networks: { cloud: { asn: AS64500 }, home: [{ country: [de, NO] }] }";

struct Directory(tempfile::TempDir);

impl Directory {
    fn new(layout: Layout) -> Self {
        let dir = Directory(tempfile::tempdir().unwrap());
        dir.write(&database(layout, NETWORKS));
        dir
    }

    fn write(&self, bytes: &[u8]) {
        fs::write(self.0.path().join("geo.mmdb"), bytes).unwrap();
    }

    fn load(&self, top_level: &str, keys: &str) -> Result<Plan, String> {
        let rule = format!("{{ listen: 8001, protocol: http, backends: ['a:1'], {keys} }}");
        let loaded = parse(&format!("{top_level}\nrules: [{rule}]"), "lb.yaml", self.0.path());
        loaded.map(|loaded| loaded.plan).map_err(|errors| errors.to_string())
    }
}

#[test]
fn all_vendor_layouts_give_the_same_values() {
    for layout in [Layout::MaxMind, Layout::IpinfoLite, Layout::IpinfoLegacy] {
        let plan = Directory::new(layout).load(GEOIP, "").unwrap();
        for (ip, expected) in [
            ("192.0.2.127", "64500 DE"),
            ("::ffff:192.0.2.128", "64501 DE"),
            ("64:ff9b::192.0.2.1", "64500 DE"),
            ("2002:c000:201::1", "64500 DE"),
            ("2001:db8::1", "4200000000 NO"),
            ("192.0.3.0", ""),
            ("198.51.100.1", ""),
        ] {
            let values = GeoAttribute::ALL.map(|kind| plan.geoip.lookup(kind, ip.parse().unwrap()));
            let texts = Vec::from_iter(values.iter().flatten().map(GeoValue::to_string));
            assert_eq!(texts.join(" "), expected, "{ip} in {layout:?}");
        }
    }
}

#[test]
fn truncated_files_are_rejected_and_damaged_files_do_not_panic() {
    let valid = database(Layout::MaxMind, NETWORKS);
    for index in 0..valid.len() {
        assert!(mmdb::index(&valid[..index], GeoAttribute::Asn).is_err(), "{index}");
        let mut damaged = valid.clone();
        damaged[index] = damaged[index].wrapping_add(index as u8 | 1);
        let _ = mmdb::index(&damaged, GeoAttribute::Country);
    }
}

#[test]
fn only_a_valid_file_replaces_the_database() {
    let dir = Directory::new(Layout::MaxMind);
    let plan = dir.load(GEOIP, "").unwrap();
    assert_eq!(plan, dir.load(GEOIP, "").unwrap());
    assert_eq!(plan.material_files(), [dir.0.path().join("geo.mmdb")]);
    let asn = || plan.geoip.lookup(GeoAttribute::Asn, [192, 0, 2, 1].into());
    let mut with_hole = database(Layout::MaxMind, NETWORKS);
    with_hole[512..1024].fill(0);
    for (bytes, expected) in [
        (Vec::new(), "is not a complete MaxMind DB file"),
        (with_hole, "is not a complete MaxMind DB file"),
        (b"\x1f\x8b\x08".to_vec(), "is compressed"),
        (database(Layout::MaxMind, &NETWORKS[2..3]), "has no `country` records"),
    ] {
        dir.write(&bytes);
        let error = plan.refresh_files().errors[0].error.to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(asn(), Some(GeoValue::Asn(64500)));
    }
    dir.write(&database(Layout::MaxMind, &[("192.0.2.0/24", 7, "FR")]));
    let refresh = plan.refresh_files();
    assert_eq!((refresh.changed, asn()), (vec![FileKind::GeoIp], Some(GeoValue::Asn(7))));
    assert_eq!(refresh.plan.digest, plan.digest);
}

#[test]
fn broken_file_is_an_error_only_if_no_version_is_loaded() {
    let dir = Directory::new(Layout::MaxMind);
    let running = dir.load(GEOIP, "").unwrap();
    dir.write(b"");
    let reloaded = dir.load(GEOIP, "").unwrap();
    assert_eq!(reloaded, running);
    assert!(reloaded.has_broken_geoip_file());
    assert_eq!(reloaded.refresh_files().errors.len(), 1);
    drop((running, reloaded));
    assert!(dir.load(GEOIP, "").unwrap_err().contains("is not a complete MaxMind DB file"));
}

#[test]
fn settings_need_their_database() {
    let dir = Directory::new(Layout::MaxMind);
    for (top_level, keys) in [
        ("networks: { a: { asn: 1 } }", ""),
        ("access_log: { output: stdout, add_fields: { asn: '{asn}' } }", ""),
        ("", "rate_limit: { key: asn, requests_per_second: 1 }"),
        ("", "rate_limit: { key: [country, asn], requests_per_second: 1 }"),
        ("", "request_headers: { set: { A: '{asn}' } }"),
        ("", "routes: [{ match: { path: /a }, redirect: '/{asn}' }]"),
    ] {
        let load =
            |asn| dir.load(&format!("geoip: {{ country: geo.mmdb, {asn} }}\n{top_level}"), keys);
        assert!(load("").unwrap_err().contains("`geoip.asn` is not set"), "{top_level}{keys}");
        load("asn: geo.mmdb").unwrap();
    }
}

#[test]
fn invalid_and_unsafe_uses_are_rejected() {
    let dir = Directory::new(Layout::MaxMind);
    let overrides =
        |keys| format!("rate_limit: {{ key: asn, limit: 1, window: 1s, overrides: {keys} }}");
    for (top_level, keys, expected) in [
        ("trusted_proxies: [cloud]", "", "anyone can rent"),
        ("", "client_ip_header: { name: C-IP, from: home }", "anyone can rent"),
        ("", "auth: { forward: 'http://a', exempt: [cloud] }", "anyone can rent"),
        ("", "rate_limit: { key: subnet, requests_per_second: 1 }", "`ipv4_prefix: 24`"),
        ("", &overrides("{ DE: 5 }"), "not a valid `asn`"),
        ("", &overrides("{ AS1: 5, '1': 6 }"), "keep one of them"),
    ] {
        let error = dir.load(&format!("{GEOIP}\n{top_level}"), keys).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    for item in ["country: UK", "country: EU", "country: Germany", "asn: 0", "asn: []", ""] {
        assert!(dir.load(&GEOIP.replace("asn: AS64500", item), "").is_err(), "{item}");
    }
}

#[test]
fn network_outranks_autonomous_system_which_outranks_country() {
    let dir = Directory::new(Layout::MaxMind);
    let clients = ["192.0.2.1", "192.0.2.100", "192.0.2.200", "203.0.113.1"];
    for (lists, expected) in [
        ("deny: cloud", [false, false, true, true]),
        ("allow: [home, 192.0.2.0/28], deny: cloud", [true, false, true, false]),
        ("allow: [cloud, 0.0.0.0/0], deny: home", [true, true, false, true]),
    ] {
        let plan = dir.load(GEOIP, &format!("access: {{ {lists} }}")).unwrap();
        let allowed = clients.map(|ip| plan.rules[0].access.allows(ip.parse().unwrap()));
        assert_eq!(allowed, expected, "{lists}");
    }
}
