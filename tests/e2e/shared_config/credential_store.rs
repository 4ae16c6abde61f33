//! The credential store across revisions, kills and upgrades.

use std::io::{BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};

use tidegate_test_support::response::Response;

use super::site::{Member, REQUIREMENTS, Site, TIMEOUT, rules};
use crate::earlier_releases::previous_release;
use crate::harness::node::DEFAULT_TIMEOUT;
use crate::harness::{Requirement, acquire_permit, paced, wait_until};
use crate::protocols::jwt::status;

const AUTH: &str = "    auth: { api_keys: { store: customers } }\n";

#[test]
#[ignore = "needs root"]
fn overlapping_sign_ups_and_a_revocation_persist_across_a_rollback_and_a_kill() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_site();
    let leaked = sign_up(&site, "leaked");
    site.write("next.yaml", &rules(82, AUTH));
    let apply = std::thread::spawn(site.nodes[0].command("apply next.yaml"));
    let sign_ups = ["a", "b", "c"].map(|user| {
        std::thread::spawn(site.nodes[0].command(&format!("api-keys add {user} --store customers")))
    });
    let keys = sign_ups.map(|command| key_in(&command.join().unwrap().expect(true, &[])));
    apply.join().unwrap().expect(true, &[]);
    site.nodes[1].run("api-keys revoke leaked --store customers").expect(true, &[]);
    site.nodes[2].run("config rollback").expect(true, &[]);
    let check = |site: &Site| {
        assert_eq!(statuses(site, &leaked), [401; 3]);
        keys.iter().for_each(|key| assert_eq!(statuses(site, key), [200; 3]));
    };
    check(&site);

    site.nodes.iter_mut().for_each(|node| node.kill());
    for node in &mut site.nodes {
        node.start();
    }
    for node in &site.nodes {
        node.wait_for(|status| status["ready"] == true);
    }
    check(&site);
}

#[test]
#[ignore = "needs root"]
fn both_processes_of_an_upgrade_follow_the_store() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_site();
    let key = sign_up(&site, "acme");
    // An old process closes a connection after its next response, so each attempt needs its own.
    let connect = || TcpStream::connect(web()).unwrap();
    let mut connections: Vec<_> =
        (0..100).map(|_| site.nodes[1].host().run_inside(connect)).collect();
    connections.iter().for_each(|connection| assert_eq!(status_on(connection, &key), 200));

    assert!(site.nodes[1].upgrade()["old_processes"][0].is_object());
    site.wait_for_cluster();
    assert_eq!(statuses(&site, &key), [200; 3]);
    site.nodes[1].run("api-keys revoke acme --store customers").expect(true, &[]);
    assert_eq!(statuses(&site, &key), [401; 3]);
    wait_until("the old process rejects the key", DEFAULT_TIMEOUT, || {
        (status_on(&connections.pop()?, &key) == 401).then_some(())
    });
}

#[test]
#[ignore = "needs root"]
fn apply_warns_about_stored_keys_that_lose_access_or_their_plan() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = start_site();
    site.nodes[0].run("api-keys add acme --store customers --set plan=pro").expect(true, &[]);
    let limit = "key: user, limit: 1, window: 1d, plan: 'claim:plan', plans: { business: 9 }";
    for (settings, warning) in [
        (AUTH.replace("customers", "customer"), "`customer` has no keys"),
        (String::new(), "no longer accept the keys"),
        (format!("{AUTH}    rate_limit: {{ {limit} }}\n"), "no limit defines their plan: \"pro\""),
    ] {
        site.write("next.yaml", &rules(81, &settings));
        site.nodes[0].run("apply next.yaml --dry-run").expect(true, &[warning]);
    }

    let hash = "1".repeat(64);
    let expired = "2".repeat(64);
    site.write(
        "keys.csv",
        &format!("user,sha256,expires\nnew,{hash},\nold,{expired},2001-01-01\n"),
    );
    site.write("next.yaml", &rules(81, &AUTH.replace("store: customers", "file: keys.csv")));
    for (file, verb) in [("next.yaml", "gain"), ("api.yaml", "lose")] {
        let warning = format!("{verb} access: 111111111111 (new)");
        let output =
            site.nodes[0].run(&format!("apply {file}")).expect(true, &[&warning, "(acme)"]);
        assert!(!output.contains("222222222222"), "{output}");
    }

    site.write("keys.csv", &format!("user,sha256,Team,role,note\nnew,{hash},ops,admin,\n"));
    site.nodes[0].run("api-keys import --store customers").expect(true, &["imported 1 key"]);
    let warning = "change their user or claims: 111111111111 (new)";
    let output = site.nodes[0].run("apply next.yaml --dry-run").expect(true, &["(acme)"]);
    assert!(!output.contains(warning), "{output}");
    site.nodes[0].run("api-keys set new --store customers --set role=").expect(true, &["changed"]);
    site.nodes[0].run("apply next.yaml --dry-run").expect(true, &[warning]);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn last_node_accepts_sign_ups_once_its_peers_are_forgotten() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = start_site();
    site.nodes[1].stop();
    site.nodes[1].start();
    site.wait_for_cluster();
    site.nodes[0].stop();
    site.nodes[2].stop();
    let (last, add) = (&mut site.nodes[1], "api-keys add acme --store customers");
    for peer in ["lb1", "lb3"] {
        last.run(add).expect(false, &["too few nodes"]);
        last.wait_for_output(&format!("forget {peer}"), "is forgotten");
    }
    last.wait_for_output(add, "tg_");

    // Its `cluster.peers` still lists lb1.
    last.stop();
    last.start();
    last.wait_for_output(add, "tg_");
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn new_node_of_the_previous_release_is_not_ready_without_the_rules_and_keys() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    for has_shared_rules in [true, false] {
        let mut site = Site::start(0);
        for _ in 0..3 {
            let node = site.add_configured_host();
            if !has_shared_rules {
                node.edit_config("  shared_config: true\n", &rules(81, AUTH));
            }
        }
        site.nodes[..2].iter_mut().for_each(Member::start);
        if has_shared_rules {
            site.wait_for_voters(&[0, 1]);
            site.write("api.yaml", &rules(81, AUTH));
            site.nodes[0].run("apply api.yaml").expect(true, &[]);
        }
        for node in &site.nodes[..2] {
            node.wait_for(|status| status["ready"] == true && status["gossip"]["alive"] == 2);
        }
        let key = sign_up(&site, "acme");

        // The node can query its seed over TCP, but cannot join it.
        let new = &mut site.nodes[2];
        new.binary = Some(previous_release());
        new.ip("rule add ipproto udp dport 9090 blackhole");
        new.start();
        new.wait_for_output("health", "waiting to receive them from 10.0.0.1");
        new.ip("rule delete ipproto udp dport 9090 blackhole");
        new.wait_for(|status| status["ready"] == true);
        assert_eq!(statuses(&site, &key), [200; 3]);
    }
}

#[test]
#[ignore = "needs root"]
fn deploy_and_support_tokens_run_their_commands_on_another_node() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(2);
    let [lb1, lb2] = &site.nodes[..] else { unreachable!() };
    let settings = "    rate_limit:\n      \
        - { key: user, limit: 1, window: 365d, plan: 'claim:plan', plans: { pro: 900, staff: exempt } }\n      \
        - { key: rule, limit: 5000, window: 365d }\n    \
        routes: [{ name: app, match: { path: /app }, groups: [{ backends: ['10.0.0.254:81'] }, \
        { backends: ['10.0.0.254:82'] }] }]\n";
    site.write("api.yaml", &rules(81, &format!("{AUTH}{settings}")));
    lb1.run("apply api.yaml").expect(true, &[]);
    let [acme, other] = ["acme --set plan=pro", "other"].map(|user| sign_up(&site, user));
    sign_up(&site, "ops --set plan=staff");
    create_role_tokens(&site);
    let run = |role: &str, command: &str| lb2.run(&format!("{command} --token-file {role}"));

    for (role, command) in [
        ("deploy", "split web/app 1=0 2=100 --wait"),
        ("deploy", "backend add --rule web 10.0.0.254:83"),
        ("deploy", "backend weight --rule web 10.0.0.254:83 2"),
        ("deploy", "drain 10.0.0.254:83 --wait"),
        ("deploy", "undrain 10.0.0.254:83"),
        ("deploy", "backend remove --rule web 10.0.0.254:83"),
        ("support", "limits reset acme"),
        ("support", "explain http://127.0.0.1:8080/app"),
    ] {
        let other_role = if role == "deploy" { "support" } else { "deploy" };
        run(other_role, command)
            .expect(false, &[&format!("requires the role `{role}` or `admin`")]);
        run(role, command).expect(true, &[]);
    }
    for role in ["deploy", "support"] {
        for command in ["status", "members", "split", "limits --all-nodes", "events"] {
            run(role, command).expect(true, &[]);
        }
        for command in ["apply green.yaml", "config diff 1", "ban 192.0.2.1", "tokens list"] {
            run(role, command).expect(false, &["requires the role `admin`"]);
        }
    }
    // The key `rule` names the quota of all clients, and a user with that name.
    assert_eq!(lb1.host().run_inside(|| status(web(), &acme)), 200);
    let shared = "limits reset rule --rule web#2";
    run("support", shared).expect(false, &["many clients share", "role `admin`"]);
    assert!(!run("support", "limits reset rule").text.contains("web#2"));
    lb2.run(shared).expect(true, &["web#2"]);
    for (user, row) in
        [("acme", "(plan pro),"), ("ops", "exempt (plan staff),"), ("other", " 1 per ")]
    {
        let table = run("support", &format!("limits show {user}")).expect(true, &[]);
        let marked = Vec::from_iter(table.lines().filter(|line| line.contains("current")));
        assert!(marked.len() == 1 && marked[0].contains(row), "{table}");
    }

    let tail = std::thread::spawn(lb2.command("tail --user acme -n 2 --json --token-file support"));
    let send_both = || [&other, &acme].map(|key| lb1.host().run_inside(|| status(web(), key)));
    wait_until(
        "the tail has ended",
        TIMEOUT,
        paced(|| Some(send_both()).filter(|_| tail.is_finished())),
    );
    let entries = tail.join().unwrap().expect(true, &[]);
    assert_eq!(entries.matches(r#""identity":"acme""#).count(), 2, "{entries}");
}

#[test]
#[ignore = "release: needs root and the previous release"]
fn previous_release_keeps_tokens_with_newer_roles_and_grants_them_nothing() {
    let requirements = [&REQUIREMENTS[..], &[Requirement::EarlierReleases]].concat();
    let Some(_permit) = acquire_permit(&requirements) else { return };
    let mut site = Site::start(1);
    site.add_configured_host().binary = Some(previous_release());
    site.nodes[1].start();
    site.wait_for_cluster();
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    create_role_tokens(&site);
    let check_previous = |node: &Member| {
        node.wait_for(|status| status["ready"] == true);
        node.run("tokens list").expect(true, &["deploy", "support", "read"]);
        node.run("status --token-file read").expect(true, &[]);
        for role in ["deploy", "support"] {
            for command in ["status", "drain 10.0.0.254:81", "ban 192.0.2.1"] {
                node.run(&format!("{command} --token-file {role}")).expect(false, &["token"]);
            }
        }
    };
    check_previous(&site.nodes[1]);
    // A tail without `--user` still includes the earlier node.
    let tail = std::thread::spawn(site.nodes[0].command("tail -n 1 --token-file support"));
    wait_until(
        "the tail has ended",
        TIMEOUT,
        paced(|| site.nodes[1].backend().ok().filter(|_| tail.is_finished())),
    );
    tail.join().unwrap().expect(true, &["lb2"]);

    site.nodes.iter_mut().for_each(Member::kill);
    let node = &mut site.nodes[0];
    node.binary = Some(previous_release());
    node.start();
    check_previous(node);
    node.run("tokens revoke support --min-copies 1").expect(true, &[]);
    node.kill();
    node.binary = None;
    node.start();
    node.wait_for_output("split --token-file deploy --json", "groups");
    node.run("status --token-file support").expect(false, &["token"]);
}

/// Writes a token for each role to a file with the role's name.
fn create_role_tokens(site: &Site) {
    for role in ["read", "deploy", "support"] {
        let output = site.nodes[0].run(&format!("tokens create {role} --role {role}"));
        site.write(role, output.expect(true, &[]).lines().next().unwrap());
    }
}

fn web() -> SocketAddr {
    ([127, 0, 0, 1], 8080).into()
}

fn start_site() -> Site {
    let site = Site::start(3);
    site.write("api.yaml", &rules(81, AUTH));
    site.nodes[0].run("apply api.yaml").expect(true, &[]);
    site
}

fn sign_up(site: &Site, user: &str) -> String {
    key_in(&site.nodes[0].run(&format!("api-keys add {user} --store customers")).expect(true, &[]))
}

fn key_in(output: &str) -> String {
    output.lines().find(|line| line.starts_with("tg_")).unwrap().to_owned()
}

fn statuses(site: &Site, key: &str) -> Vec<u16> {
    site.nodes.iter().map(|node| node.host().run_inside(|| status(web(), key))).collect()
}

fn status_on(mut connection: &TcpStream, key: &str) -> u16 {
    let request = format!("GET / HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {key}\r\n\r\n");
    connection.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    connection.write_all(request.as_bytes()).unwrap();
    Response::read(&mut BufReader::new(connection)).unwrap().status
}
