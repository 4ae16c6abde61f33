use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use tidegate_admin::api_types::{
    AbsentPeerLink, Backend, BrokenLink, CertificateStatus, GossipStatus, Member, PeerLink,
    PeerLinks, StateStatus, UnservedRule,
};
use tidegate_net::cgroup::MemoryLimit;

use super::host::{CgroupMemory, ConnectionCounts};
use super::kernel_forwarding::HostProblem;
use super::*;

const GIB: u64 = 1 << 30;
const UNIT: &str = "/system.slice/tidegate.service";

/// A limit of 100 bytes on `cgroup`.
fn cgroup_memory(used: u64, cgroup: &str) -> CgroupMemory {
    let limit = MemoryLimit {
        bytes: 100,
        throttles: false,
        cgroup: cgroup.to_owned(),
        directory: PathBuf::new(),
    };
    CgroupMemory { used, limit }
}
/// Error messages as the OS reports them.
const PERMISSION_DENIED: &str = "Permission denied (os error 13)";
const DISK_FULL: &str = "No space left on device (os error 28)";

/// A host, configuration and cluster node without any problems.
pub(super) fn healthy_facts() -> Facts {
    let host = HostInfo {
        somaxconn: Some(4096),
        syn_cookies: Some(1),
        local_ports: Some((32_768, 60_999)),
        reserved_ports: String::new(),
        listening: BTreeSet::from([443, 9900]),
        tcp_tw_reuse: Some(2),
        conntrack: Some((10, 262_144)),
        receive_buffer: Some(1 << 20),
        send_buffer: Some(1 << 20),
        max_files: Some(1 << 20),
        memory: Some((3 * GIB, 4 * GIB)),
        interfaces: vec![("eth0".to_owned(), 1500)],
        connections: BTreeMap::new(),
        dropped_datagrams: BTreeMap::new(),
    };
    let process = ProcessInfo {
        node_pid: Some(7),
        open_files: Some(100),
        max_files: Some(524_288),
        swapped: Some(0),
        cgroup: UNIT.to_owned(),
        memory: vec![cgroup_memory(50, UNIT)],
        throttled: Some((1000, 3)),
    };
    let disk =
        Disk { key: "cluster.state_dir", path: "/var/lib/tidegate".into(), space: (GIB, 8 * GIB) };
    let file = ConfigFacts {
        state_dir: None,
        backlog: 4096,
        backends: vec!["10.0.1.1:8081".parse().unwrap()],
        gossip_port: Some(9090),
        ports: BTreeSet::from([443, 8082, 9090, 9900]),
        disks: vec![disk],
        ..ConfigFacts::default()
    };
    let mut status = Status { node: "lb1".to_owned(), ready: true, ..Status::default() };
    status.config.ok = true;
    status.uptime_s = 3600.0;
    let address = "10.0.0.1:9090".to_owned();
    status.gossip = Some(GossipStatus { address, alive: 2, ..GossipStatus::default() });
    let link = PeerLink {
        node: "lb2".to_owned(),
        address: "10.0.0.2:9090".to_owned(),
        heard_s: Some(0.1),
        asked: true,
        hears_s: Some(0.1),
        clock_ahead_ms: Some(-3),
        ..PeerLink::default()
    };
    let peers = Some(PeerLinks { peers: vec![link], absent: Vec::new() });
    let members = Members {
        own: "lb1".to_owned(),
        members: vec![member("lb1"), member("lb2")],
        absent: vec![],
        broken_links: vec![],
    };
    let node = NodeViews { status, members, peers, ..NodeViews::default() };
    let (clock_synchronised, file) = (Some(true), ConfigFileState::Valid(Box::new(file)));
    Facts {
        host,
        process,
        clock_synchronised,
        file,
        node: Ok(node),
        acme: AcmeProbes::default(),
        oidc: OidcProbes::default(),
        kernel: KernelProbes::default(),
    }
}

fn member(name: &str) -> Member {
    Member {
        name: name.to_owned(),
        address: "10.0.0.2:9090".to_owned(),
        state: "alive".to_owned(),
        own: name == "lb1",
        config_digest: String::new(),
        node_id: String::new(),
        boot_id: String::new(),
        version: String::new(),
        zone: None,
        keys: Vec::new(),
        key_fingerprints: Vec::new(),
        since_s: 3600.0,
        round_trip_ms: None,
        duplicate_name: false,
        maintenance: false,
    }
}

fn host_problem(command: &str) -> HostProblem {
    HostProblem { cause: "something is missing".to_owned(), command: command.to_owned() }
}

fn node_mut(facts: &mut Facts) -> &mut NodeViews {
    facts.node.as_mut().unwrap()
}

/// The connectivity report for the fixture's only peer.
fn link_mut(facts: &mut Facts) -> &mut PeerLink {
    &mut node_mut(facts).peers.as_mut().unwrap().peers[0]
}

fn config_mut(facts: &mut Facts) -> &mut ConfigFacts {
    match &mut facts.file {
        ConfigFileState::Valid(file) => file,
        other => panic!("{other:?}"),
    }
}

#[test]
fn healthy_node_passes_every_check() {
    let report = run_checks(&healthy_facts());
    assert!(report.findings.is_empty() && report.skipped.is_empty(), "{report:?}");
    assert!(report.ok && report.node.as_deref() == Some("lb1"));
    assert!(report.to_text().ends_with("no problems found\n"));
}

#[test]
fn udp_rules_need_descriptors_and_ports_and_report_kernel_drops() {
    let mut facts = healthy_facts();
    facts.host.receive_buffer = Some(4 << 20);
    config_mut(&mut facts).udp_ports = [53].into();
    config_mut(&mut facts).max_udp_flows = 65_536;
    assert!(run_checks(&facts).ok);

    facts.process.max_files = Some(20_000);
    facts.host.dropped_datagrams = (33_000..60_000).map(|port| (port, 0)).collect();
    facts.host.dropped_datagrams.extend([(53, 7), (123, 9)]);
    let findings = run_checks(&facts).findings.into_iter().map(|finding| finding.measured);
    let expected = [
        "the file descriptor limit is 20000, for up to 28232 UDP flows",
        "27000 of 28232 ephemeral UDP ports in use",
        "the kernel has dropped 7 datagrams since UDP port 53 was opened",
    ];
    assert_eq!(findings.collect::<Vec<_>>(), expected);
}

#[test]
fn http3_needs_large_socket_buffers_in_both_directions() {
    let (mut from_file, mut from_node) = (healthy_facts(), healthy_facts());
    config_mut(&mut from_file).http3_ports = [443].into();
    node_mut(&mut from_node).status.http3_ports = vec![443];
    for mut facts in [from_file, from_node] {
        facts.host.send_buffer = Some(212_992);
        let findings = run_checks(&facts).findings.into_iter().map(|finding| finding.measured);
        let expected = ["rmem_max is 1048576 bytes", "wmem_max is 212992 bytes"];
        assert_eq!(findings.collect::<Vec<_>>(), expected);
        (facts.host.receive_buffer, facts.host.send_buffer) = (Some(4 << 20), Some(4 << 20));
        assert!(run_checks(&facts).ok);
    }
}

#[test]
fn plaintext_cluster_with_default_label_is_reported() {
    let is_reported = |facts: &Facts| {
        run_checks(facts).findings.iter().any(|finding| finding.check == "cluster_label")
    };
    for (label, authenticated, expected) in
        [("default", false, true), ("default", true, false), ("prod", false, false)]
    {
        let mut facts = healthy_facts();
        let gossip = node_mut(&mut facts).status.gossip.as_mut().unwrap();
        (gossip.label, gossip.authenticated) = (Some(label.to_owned()), authenticated);
        assert_eq!(is_reported(&facts), expected, "running node, {label}");

        facts.node = Err("no node is running".to_owned());
        config_mut(&mut facts).plaintext_label = (!authenticated).then(|| label.to_owned());
        assert_eq!(is_reported(&facts), expected, "file, {label}");
    }
}

/// A change that introduces one problem, the check that must find it, and the suggested command.
type Case = (fn(&mut Facts), &'static str, &'static str);

#[test]
fn each_problem_yields_exactly_one_finding_with_a_command() {
    let cases: &[Case] = &[
        (
            |f| f.process.max_files = Some(1024),
            "open_files",
            "prlimit --pid 7 --nofile=1048576:1048576",
        ),
        (
            |f| f.process.open_files = Some(500_000),
            "open_files",
            "prlimit --pid 7 --nofile=1048576:1048576",
        ),
        (
            |f| f.host.memory = Some((GIB / 10, 4 * GIB)),
            "memory",
            "ps -eo rss,pid,comm --sort=-rss | head",
        ),
        (
            |f| f.process.memory[0].used = 95,
            "memory",
            "systemctl set-property tidegate.service MemoryMax=200",
        ),
        (
            |f| {
                f.process.memory[0].used = 95;
                f.process.memory[0].limit.throttles = true;
            },
            "memory",
            "systemctl set-property tidegate.service MemoryHigh=200",
        ),
        (
            |f| f.process.memory.push(cgroup_memory(95, "/system.slice")),
            "memory",
            "systemctl set-property system.slice MemoryMax=200",
        ),
        (
            |f| f.process.memory = vec![cgroup_memory(95, "/system.slice/docker-ab12.scope")],
            "memory",
            "docker update --memory 200 --memory-swap 200 ab12",
        ),
        (
            |f| node_mut(f).status.gossip.as_mut().unwrap().label = Some("default".to_owned()),
            "cluster_label",
            "tidegate keys generate --file cluster.keys",
        ),
        (|f| f.process.swapped = Some(GIB), "swap", "swapoff -a; swapon -a"),
        (
            |f| f.process.throttled = Some((1000, 300)),
            "processor",
            "systemctl set-property tidegate.service CPUQuota=",
        ),
        (
            |f| config_mut(f).disks[0].space = (GIB / 10, 8 * GIB),
            "disk",
            "du -xh /var/lib/tidegate | sort -h | tail",
        ),
        (
            |f| {
                let (dir, error) =
                    ("/var/lib/tide gate".to_owned(), Some(PERMISSION_DENIED.to_owned()));
                let gossip = node_mut(f).status.gossip.as_mut().unwrap();
                gossip.state = Some(StateStatus { dir, error });
            },
            "disk",
            "chown -R tidegate '/var/lib/tide gate'",
        ),
        (
            |f| {
                let (dir, error) = ("/var/lib/tidegate".to_owned(), Some(DISK_FULL.to_owned()));
                let gossip = node_mut(f).status.gossip.as_mut().unwrap();
                gossip.state = Some(StateStatus { dir, error });
            },
            "disk",
            "df -h /var/lib/tidegate",
        ),
        (|f| node_mut(f).status.config.not_kept = Some(DISK_FULL.to_owned()), "disk", "df -h"),
        (|f| f.clock_synchronised = Some(false), "clock", "timedatectl set-ntp true"),
        (|f| f.host.somaxconn = Some(128), "backlog", "sysctl -w net.core.somaxconn=4096"),
        (|f| config_mut(f).backlog = 8192, "backlog", "sysctl -w net.core.somaxconn=8192"),
        (|f| f.host.syn_cookies = Some(0), "syn_cookies", "sysctl -w net.ipv4.tcp_syncookies=1"),
        (
            |f| f.host.local_ports = Some((50_000, 60_000)),
            "ports",
            "sysctl -w net.ipv4.ip_local_reserved_ports=8082,9090,9900 && \
             sysctl -w net.ipv4.ip_local_port_range='1024 65535'",
        ),
        (
            |f| {
                f.host.reserved_ports = "7000-7010".to_owned();
                f.host.listening = BTreeSet::from([22, 5432, 40_000]);
                use_ports(f, 27_000);
            },
            "ports",
            "sysctl -w net.ipv4.ip_local_reserved_ports=7000-7010,5432,8082,9090,9900 && \
             sysctl -w net.ipv4.ip_local_port_range='1024 65535'",
        ),
        (
            |f| {
                f.host.local_ports = Some((1024, 65_535));
                f.host.reserved_ports = "8000-8100,9090,9900".to_owned();
                use_ports(f, 60_000);
            },
            "ports",
            "sysctl -w net.ipv4.tcp_tw_reuse=1",
        ),
        (
            |f| {
                f.host.reserved_ports = "7000-7010,50000".to_owned();
                config_mut(f).ports.extend([32_767, 40_000, 50_000]);
            },
            "ports",
            "sysctl -w net.ipv4.ip_local_reserved_ports=7000-7010,50000,40000",
        ),
        (
            |f| f.host.conntrack = Some((250_000, 262_144)),
            "connection_tracking",
            "sysctl -w net.netfilter.nf_conntrack_max=524288",
        ),
        (
            |f| node_mut(f).status.udp_ports = [53].into(),
            "udp",
            "sysctl -w net.core.rmem_max=4194304",
        ),
        (|f| f.host.interfaces[0].1 = 1200, "mtu", "ip link set dev eth0 mtu 1500"),
        (
            |f| f.host.receive_buffer = Some(212_992),
            "gossip_buffer",
            "sysctl -w net.core.rmem_max=1048576",
        ),
        (
            |f| f.file = ConfigFileState::Invalid("a.yaml".to_owned(), 3),
            "configuration",
            "tidegate check a.yaml",
        ),
        (|f| node_mut(f).status.config.ok = false, "configuration", "tidegate reload"),
        (|f| node_mut(f).status.ready = false, "ready", "tidegate status"),
        (
            |f| node_mut(f).status.unserved = vec![UnservedRule::default()],
            "ready",
            "tidegate backends",
        ),
        (
            |f| {
                let trouble = Some("expires on 2026-12-24, in 1 days".to_owned());
                let certificate = CertificateStatus {
                    file: "a.crt".to_owned(),
                    trouble,
                    ..CertificateStatus::default()
                };
                node_mut(f).status.certificates = vec![certificate];
            },
            "certificates",
            "openssl storeutl -noout -text -certs a.crt",
        ),
        (
            |f| {
                use tidegate_admin::api::certificates::fixtures::{describe, placeholder};
                let certificates = describe(vec![placeholder("a.test")], 0);
                node_mut(f).status.acme =
                    tidegate_admin::api::certificates::acme_status(&certificates);
            },
            "acme",
            "tidegate certificates",
        ),
        (
            |f| node_mut(f).status.full_limit_tables = Some("keys are evicted".to_owned()),
            "rate_limits",
            "tidegate limits",
        ),
        (
            |f| node_mut(f).status.certificates_fault = Some("a.key is gone".to_owned()),
            "certificates",
            "tidegate status",
        ),
        (
            |f| node_mut(f).status.gossip.as_mut().unwrap().alone = Some("silence".to_owned()),
            "gossip",
            "tidegate status",
        ),
        (
            |f| node_mut(f).members.members[1].state = "failed".to_owned(),
            "members",
            "ssh 10.0.0.2 systemctl status tidegate",
        ),
        (
            |f| link_mut(f).heard_s = None,
            "peers",
            "iptables -I INPUT -p udp -s 10.0.0.2 --dport 9090 -j ACCEPT",
        ),
        (
            |f| link_mut(f).hears_s = Some(60.0),
            "peers",
            "ssh 10.0.0.2 iptables -I INPUT -p udp -s 10.0.0.1 --dport 9090 -j ACCEPT",
        ),
        (
            |f| link_mut(f).reached_back = Some(false),
            "peers",
            "iptables -I INPUT -p udp -s 10.0.0.2 --dport 9090 -j ACCEPT",
        ),
        (
            |f| link_mut(f).reached = Some(false),
            "peers",
            "ssh 10.0.0.2 iptables -I INPUT -p udp -s 10.0.0.1 --dport 9090 -j ACCEPT",
        ),
        // The peer has declared this node failed and rejects its calls.
        (
            |f| {
                let link = link_mut(f);
                (link.asked, link.hears_s, link.reached) = (false, None, Some(false));
                link.unasked = Some("cannot be asked: the other end closed it".to_owned());
            },
            "peers",
            "ssh 10.0.0.2 iptables -I INPUT -p udp -s 10.0.0.1 --dport 9090 -j ACCEPT",
        ),
        (
            |f| {
                let link = link_mut(f);
                (link.asked, link.hears_s) = (false, None);
                link.fault = Some("did not answer within 2 s".to_owned());
            },
            "peers",
            "ssh 10.0.0.2 iptables -I INPUT -p tcp -s 10.0.0.1 --dport 9090 -j ACCEPT",
        ),
        (
            |f| link_mut(f).fault_back = Some("did not answer within 1.2s".to_owned()),
            "peers",
            "iptables -I INPUT -p tcp -s 10.0.0.2 --dport 9090 -j ACCEPT",
        ),
        (
            |f| link_mut(f).clock_ahead_ms = Some(-90_000),
            "peer_clocks",
            "ssh 10.0.0.2 timedatectl set-ntp true",
        ),
        (
            |f| {
                let gossip = node_mut(f).status.gossip.as_mut().unwrap();
                gossip.setting_differences.push("`access_log` differs".to_owned());
            },
            "node_settings",
            "tidegate config show --changed",
        ),
        (|f| node_mut(f).members.members[1].zone = Some("a".into()), "zones", "tidegate members"),
        (|f| node_mut(f).members.members[1].duplicate_name = true, "members", "tidegate members"),
        (
            |f| node_mut(f).members.members[1].config_digest = "ab12".to_owned(),
            "config_drift",
            "tidegate config show --changed",
        ),
        (
            |f| {
                let (cause, fix) = ("no such interface".to_owned(), "set `interface`".to_owned());
                let problem = crate::setup::ip_problems::IpProblem { address: None, cause, fix };
                config_mut(f).floating_ip_problems.push(problem);
            },
            "floating_ips",
            "ip -brief address",
        ),
        (
            |f| f.oidc.findings.push(oidc::finding("https://id.test/", "tools", "timed out")),
            "oidc",
            "curl https://id.test/.well-known/openid-configuration",
        ),
        (|f| f.kernel.sysctls.push(host_problem("sysctl")), "kernel_forwarding", "sysctl"),
        (|f| f.kernel.features.push(host_problem("modprobe")), "kernel_firewall", "modprobe"),
    ];
    for (index, (change, check, command)) in cases.iter().enumerate() {
        let mut facts = healthy_facts();
        change(&mut facts);
        let report = run_checks(&facts);
        let found: Vec<_> =
            report.findings.iter().map(|finding| (finding.check, &*finding.command)).collect();
        assert_eq!(found, [(*check, *command)], "case {index}");
        assert!(!report.ok && report.to_text().contains(&format!("\n  $ {command}\n")));
        let finding = &report.findings[0];
        let texts = [&finding.measured, &finding.needed, &finding.why];
        assert!(texts.iter().all(|text| !text.is_empty()), "{finding:?}");
    }
    let covered: std::collections::BTreeSet<_> = cases.iter().map(|(_, check, _)| *check).collect();
    let missing: Vec<_> = CHECKS.iter().filter(|(check, ..)| !covered.contains(check)).collect();
    assert!(missing.is_empty(), "checks without a test case: {missing:?}");
}

#[test]
fn backend_that_is_down_is_a_note() {
    let mut facts = healthy_facts();
    use_ports(&mut facts, 0);
    node_mut(&mut facts).backends.backends[0].state = "down".into();
    let report = run_checks(&facts);
    assert!(report.ok && report.to_text().contains("note: 1 backend is down (10.0.1.9:8081)"));
}

#[test]
fn unused_features_are_not_listed_as_passed() {
    let mut facts = healthy_facts();
    assert!(run_checks(&facts).fine.contains(&"peers"));
    node_mut(&mut facts).status.gossip = None;
    let passed = run_checks(&facts).fine;
    assert!(passed.contains(&"ready"), "{passed:?}");
    for unused in ["peers", "acme", "floating_ips", "rate_limits"] {
        assert!(!passed.contains(&unused), "{passed:?}");
    }
}

/// Adds a backend with `count` connections, half of them in TIME_WAIT.
fn use_ports(facts: &mut Facts, count: u64) {
    let backend = "10.0.1.9:8081";
    let in_use = ConnectionCounts { total: count, time_wait: count / 2 };
    facts.host.connections.insert(backend.parse().unwrap(), in_use);
    let json = serde_json::json!({
        "rule": "web", "address": backend, "name": "app:8081", "state": "up", "weight": 1, "backup": false,
        "active": 0, "connections": 0, "connect_failures": 0, "last_check": "", "votes": {}
    });
    let backend: Backend = serde_json::from_value(json).unwrap();
    node_mut(facts).backends.backends.push(backend);
}

/// Each case gives the seconds since the peer's last datagram, the TCP probe error, the reason
/// its datagrams are rejected, and the expected diagnosis. It runs for a failed member and for
/// a peer that never joined.
#[test]
fn absent_peer_is_diagnosed_from_probe_results() {
    let status_command = "ssh 10.0.0.3 systemctl status tidegate";
    let local_firewall_command = "iptables -I INPUT -p udp -s 10.0.0.3 --dport 9090 -j ACCEPT";
    let peer_firewall_command =
        "ssh 10.0.0.3 iptables -I INPUT -p udp -s 10.0.0.1 --dport 9090 -j ACCEPT";
    let both_command =
        format!("{} && {peer_firewall_command}", peer_firewall_command.replace("udp", "tcp"));
    let keys_command = "ssh 10.0.0.3 tidegate status";
    let log_command = "ssh 10.0.0.3 journalctl -u tidegate -n 50";
    let restart_command = "ssh 10.0.0.3 systemctl restart tidegate";
    let (refused, timed_out) = (Some("Connection refused"), Some("no answer within 1.2s"));
    for (heard_s, fault, rejected, expected_text, command) in [
        (Some(1.0), None, None, "it receives no datagrams from this node", peer_firewall_command),
        (
            Some(1.0),
            timed_out,
            None,
            "TCP connections to it fail (no answer within 1.2s)",
            both_command.as_str(),
        ),
        (Some(1.0), None, Some("sealed by another key"), "sealed by another key", keys_command),
        (None, None, None, "no UDP datagrams arrive from it", local_firewall_command),
        (Some(60.0), None, None, "no UDP datagrams arrive from it", local_firewall_command),
        (None, None, None, "the node does not respond", restart_command),
        (None, refused, None, "its host is reachable, but no node is listening", status_command),
        (
            None,
            timed_out,
            None,
            "TCP connections to it fail (no answer within 1.2s)",
            status_command,
        ),
    ] {
        for failed in [true, false] {
            let mut facts = healthy_facts();
            let address = "10.0.0.3:9090".to_owned();
            let link = AbsentPeerLink {
                node: "lb3".to_owned(),
                address: address.clone(),
                failed,
                heard_s,
                fault: fault.map(str::to_owned),
                rejected: rejected.map(str::to_owned),
                refused: fault == refused,
                hangs: command == restart_command,
                required: false,
            };
            node_mut(&mut facts).peers.as_mut().unwrap().absent = vec![link];
            if failed {
                let state = "failed".to_owned();
                let lb3 = Member { address, state, ..member("lb3") };
                node_mut(&mut facts).members.members.push(lb3);
            }
            let report = run_checks(&facts);
            // A hostname in `cluster.peers` may resolve to addresses without a node.
            if !failed && command == status_command {
                assert!(report.ok, "{:?}", report.findings);
                let gossip = node_mut(&mut facts).status.gossip.as_mut().unwrap();
                gossip.alone = Some("nothing comes".to_owned());
                assert!(
                    run_checks(&facts)
                        .findings
                        .iter()
                        .any(|finding| finding.command == status_command)
                );
                continue;
            }
            let [finding] = &*report.findings else { panic!("{:?}", report.findings) };
            // A peer that was never a member may have different keys.
            let command =
                if !failed && command == local_firewall_command { log_command } else { command };
            assert_eq!((finding.check, &*finding.command), ("members", command));
            assert!(finding.measured.contains(expected_text), "{}", finding.measured);
            assert!(!finding.needed.is_empty() && !finding.why.is_empty());
        }
    }
}

#[test]
fn broken_link_reveals_blocked_udp_while_tcp_is_blocked_too() {
    for (other_end, reached_back, expected) in [
        ("lb1", None, vec!["UDP to and from the peer", "TCP to the peer"]),
        ("lb1", Some(true), vec!["UDP to the peer", "TCP to the peer"]),
        ("lb3", None, vec!["TCP to the peer"]),
    ] {
        let mut facts = healthy_facts();
        let link = link_mut(&mut facts);
        link.asked = false;
        link.reached_back = reached_back;
        link.fault = Some("timed out".to_owned());
        let broken = BrokenLink { node: other_end.to_owned(), peer: "lb2".to_owned() };
        node_mut(&mut facts).status.gossip.as_mut().unwrap().broken_links = vec![broken];
        let findings = super::cluster::check_peers(&facts).unwrap();
        let needed: Vec<_> = findings.iter().map(|finding| finding.needed.as_str()).collect();
        assert_eq!(needed, expected);
    }
}

#[test]
fn configured_peer_that_never_joined_is_reported() {
    let mut facts = healthy_facts();
    node_mut(&mut facts).peers.as_mut().unwrap().absent = vec![AbsentPeerLink {
        address: "10.0.0.3:9090".to_owned(),
        fault: Some("connection refused".to_owned()),
        required: true,
        ..AbsentPeerLink::default()
    }];
    let text = run_checks(&facts).to_text();
    assert!(text.contains("10.0.0.3:9090 is listed in"), "{text}");
}

#[test]
fn expiry_hint_for_a_bundled_file_is_to_apply_again() {
    for (file, is_bundled) in [("/state/shared-config/files/0-a.crt", true), ("/etc/a.crt", false)]
    {
        let mut facts = healthy_facts();
        node_mut(&mut facts).status.certificates = vec![CertificateStatus {
            file: file.to_owned(),
            name: "a.test".to_owned(),
            trouble: Some("expires on 2026-12-24, in 1 day".to_owned()),
            ..CertificateStatus::default()
        }];
        let report = run_checks(&facts);
        let text = report.to_text();
        assert!(text.contains("`a.test`"), "{text}");
        assert_eq!(report.findings[0].why.contains("`tidegate apply`"), is_bundled, "{text}");
        assert_eq!(text.contains(file), !is_bundled, "{text}");
    }
}

#[test]
fn host_and_file_are_checked_without_a_node() {
    let mut facts = healthy_facts();
    facts.node = Err("no node answers".to_owned());
    facts.process = ProcessInfo { max_files: Some(1024), ..ProcessInfo::default() };
    config_mut(&mut facts).expiring =
        vec![(PathBuf::from("a b.crt"), "expires on …".to_owned(), "renew it")];
    let report = run_checks(&facts);
    let found: Vec<_> =
        report.findings.iter().map(|finding| (finding.check, &*finding.command)).collect();
    let openssl_command = "openssl storeutl -noout -text -certs 'a b.crt'";
    assert_eq!(found, [("certificates", openssl_command), ("open_files", "ulimit -n 1048576")]);
    let skipped: Vec<_> = report.skipped.iter().map(|finding| finding.check).collect();
    assert!(skipped.contains(&"ready") && skipped.contains(&"members"), "{skipped:?}");
    let text = report.to_text();
    let skipped = "skipped: ready, rate limits, gossip, members, config drift, node settings, zones, peers, peer clocks (no node answers)\n";
    assert!(text.contains(skipped), "{text}");
    // The summary must not claim that an unreachable node is healthy.
    (facts.process, config_mut(&mut facts).expiring) = (healthy_facts().process, Vec::new());
    assert!(
        run_checks(&facts)
            .to_text()
            .ends_with("\nno problems found, but some checks were skipped\n")
    );
}

#[test]
fn problem_of_an_unknown_kind_appears_in_doctor_and_status() {
    let mut facts = healthy_facts();
    let problem = r#"{"kind": "newer", "text": "cannot fetch keys", "help": "h", "since": "2026-12-01T00:00:00.000Z"}"#;
    let status = &mut node_mut(&mut facts).status;
    let mut json = serde_json::to_value(&*status).unwrap();
    json["problems"] = serde_json::from_str(&format!("[{problem}]")).unwrap();
    *status = serde_json::from_value(json).unwrap();
    assert!(tidegate_admin::tables::render_status(status).contains("cannot fetch keys"));
    assert!(run_checks(&facts).to_text().contains("cannot fetch keys"));
}

#[test]
fn acme_names_that_were_not_probed_are_reported_next_to_their_problems() {
    use tidegate_admin::api::certificates::fixtures::{describe, placeholder};
    let mut facts = healthy_facts();
    let certificates = describe(vec![placeholder("a.test")], 0);
    node_mut(&mut facts).status.acme =
        tidegate_admin::api::certificates::acme_status(&certificates);
    let text = |facts: &Facts| run_checks(facts).to_text();
    assert!(text(&facts).contains("skipped: acme (the node has other names"));
    let without_file = text(&Facts { file: ConfigFileState::Missing, ..facts.clone() });
    assert!(without_file.contains("a.test") && without_file.contains("skipped: acme (probing"));
    assert!(without_file.contains("disk (no valid configuration)"), "{without_file}");
    facts.node = Err("no node".to_owned());
    config_mut(&mut facts).has_shared_rules = true;
    assert!(text(&facts).contains("shared rules") && !run_checks(&facts).fine.contains(&"acme"));
}

#[test]
fn untrusted_names_are_quoted_and_masked() {
    assert_eq!(shell_quote("/etc/tidegate/lb.yaml"), "/etc/tidegate/lb.yaml");
    assert_eq!(shell_quote("a'; reboot\u{202e}\n"), r"'a'\''; reboot'");
    assert_eq!(shell_quote(""), "''");
    let mut facts = healthy_facts();
    let member = &mut node_mut(&mut facts).members.members[1];
    (member.name, member.state) = ("\u{1b}[2Jlb\u{202e}2".to_owned(), "failed".to_owned());
    assert!(run_checks(&facts).to_text().contains("members: ?[2Jlb?2 at"));
}

#[test]
fn peer_that_cannot_be_queried_is_skipped() {
    let mut facts = healthy_facts();
    let reason = "is being upgraded".to_owned();
    let link = link_mut(&mut facts);
    (link.asked, link.hears_s, link.unasked) = (false, None, Some(reason));
    let report = run_checks(&facts);
    assert!(report.ok && report.to_text().contains("skipped: peers (lb2 is being"));
    // A peer that has just joined is not expected to have sent anything.
    facts = healthy_facts();
    self::link_mut(&mut facts).heard_s = None;
    node_mut(&mut facts).members.members[1].since_s = 1.0;
    assert!(run_checks(&facts).ok);
    // The active probe takes precedence over the last contact.
    self::link_mut(&mut facts).reached_back = Some(false);
    assert!(!run_checks(&facts).ok);
    node_mut(&mut facts).members.members[1].since_s = 3600.0;
    self::link_mut(&mut facts).reached_back = Some(true);
    assert!(run_checks(&facts).ok);
}

#[test]
fn two_nodes_with_an_active_backend_are_warned_about_partitions() {
    for (alive, failed, stopped, is_warned) in [
        (2, 0, 0, true),
        (1, 1, 0, true),
        (1, 0, 1, true),
        (2, 1, 0, false),
        (2, 0, 1, false),
        (1, 0, 0, false),
    ] {
        let mut facts = healthy_facts();
        let status = &mut node_mut(&mut facts).status;
        status.active_backends.insert("db".to_owned(), "10.0.1.1:5432".to_owned());
        let gossip = status.gossip.as_mut().unwrap();
        (gossip.alive, gossip.failed) = (alive, failed);
        gossip.absent.resize_with(stopped, Default::default);
        let notes = run_checks(&facts).notes;
        assert_eq!(notes.concat().contains("split the writes of db"), is_warned, "{notes:?}");
    }
}
