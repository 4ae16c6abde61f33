//! `floating_ips`.

use super::*;

fn load_with_keys(floating_ips: &str) -> Result<Loaded, ConfigErrors> {
    let dir = tempfile::tempdir().unwrap();
    write_referenced_files("", dir.path());
    let cluster = "cluster: { keys_file: cluster.keys, advertise_addr: '10.0.0.1:9090' }";
    parse(
        &format!("{}{cluster}\nfloating_ips: [{floating_ips}]\n", rule("")),
        "lb.yaml",
        dir.path(),
    )
}

#[test]
fn address_alone_is_a_complete_entry() {
    let plans = |entry| load_with_keys(entry).unwrap().plan.node.floating_ips.clone();
    assert_eq!(plans("10.0.0.9"), plans("{ address: 10.0.0.9 }"));
}

#[test]
fn encrypted_gossip_is_required() {
    for cluster in
        ["", "cluster: { insecure: true }\n", "cluster: { enabled: false, keys_file: keys }\n"]
    {
        let errors =
            error_lines(&format!("{}{cluster}floating_ips: [{{ address: 10.0.0.9 }}]", rule("")));
        assert!(errors[0].contains("floating_ips: requires `cluster.keys_file`"), "{errors:?}");
    }
}

#[test]
fn invalid_entries_are_rejected() {
    let too_many: Vec<_> = (1..=25).map(|host| format!("{{ address: 10.1.0.{host} }}")).collect();
    for (entries, expected) in [
        ("{ address: 10.0.0.9/24 }", "without a port or prefix length"),
        ("{ address: 10.0.0.9 }, { address: '::ffff:10.0.0.9' }", "is listed twice"),
        ("{ address: 10.0.0.1 }", "is also `cluster.advertise_addr`"),
        ("{ address: 224.0.0.1 }", "is not a routable unicast address"),
        ("{ address: 'fe80::1' }", "is not a routable unicast address"),
        ("{ address: 10.0.0.9, interface: 'eth0:1' }", "is not an interface name"),
        ("{ address: 10.0.0.9, nodes: [a, b, a] }", "lists `a` twice"),
        ("{ interface: eth0 }", "address"),
        ("{ address: 10.0.0.9, group: 'a b' }", "is not a valid name"),
        (
            "{ address: 10.0.0.8, group: db, nodes: a }, { address: 10.0.0.9, group: db, nodes: b }",
            "lists no node that may hold the other addresses of group `db`",
        ),
        (&too_many.join(", "), "list at most 24"),
    ] {
        let errors = load_with_keys(entries).err().map(|errors| errors.to_string());
        assert!(
            errors.as_ref().is_some_and(|text| text.contains(expected)),
            "{entries}: {errors:?}"
        );
    }
}

#[test]
fn missing_hook_is_a_warning_and_its_path_is_absolute() {
    let loaded = load_with_keys("{ address: 10.0.0.9, on_change: move }").unwrap();
    assert!(loaded.warnings.iter().any(|w| w.message.ends_with("move is not an executable file")));
    assert!(loaded.plan.node.floating_ips[0].on_change.as_ref().unwrap().is_absolute());
}

#[test]
fn digest_covers_the_election_but_not_the_interface() {
    let digest =
        |keys| load_with_keys(&format!("{{ address: 10.0.0.9, {keys} }}")).unwrap().plan.digest;
    assert_eq!(digest("interface: eth0"), digest("interface: ens3"));
    assert_ne!(digest("nodes: [a, b]"), digest("nodes: [b, a]"));
    assert_ne!(digest("group: a"), digest("group: b"));
}

#[test]
fn entries_of_a_group_need_only_one_common_node() {
    let entries = "{ address: 10.0.0.7, group: db, nodes: [a, b] }, \
                   { address: 10.0.0.8, group: db }, \
                   { address: 10.0.0.9, group: db, nodes: ['b:9090', c] }";
    let plans = load_with_keys(entries).unwrap().plan.node.floating_ips.clone();
    assert!(plans.iter().all(|plan| plan.group.as_deref() == Some("db")));
}
