//! `backup` and `restore` without a service manager. acme/production covers the service.

mod changes;
mod history;
mod identity;

use std::fs;
use std::io::{self, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::symlink;
use std::process::Command;

use super::count_private_files;
use super::joining::{invite, join};
use super::site::{Member, Output, REQUIREMENTS, Site, TIMEOUT, rules, runs};
use crate::harness::{
    Requirement, acquire_permit, binary, paced, report_skipped, try_run, wait_until_with_message,
};
use crate::protocols::jwt::status;

/// Each user has three requests, and a month refills only a quarter of one.
const QUOTA: &str = "    auth: { api_keys: { store: customers } }\n    \
                     rate_limit: { key: user, limit: 3, window: 365d }\n";
const LAST_BACKUP: &str = "tidegate_last_backup_timestamp_seconds";

#[test]
#[ignore = "needs root and faketime"]
fn month_old_backup_restores_the_whole_cluster_at_other_addresses() {
    let faketime = [Requirement::Tool("faketime", "faketime")];
    let Some(_permit) = acquire_permit(&[&REQUIREMENTS[..], &faketime].concat()) else { return };
    let libraries = Command::new("ldd").arg(binary()).output().unwrap().stdout;
    if !String::from_utf8_lossy(&libraries).contains("libc.so") {
        return report_skipped("a static binary cannot load libfaketime");
    }
    let mut site = Site::start(3);
    site.write("api.yaml", &rules(81, QUOTA));
    let [lb1, lb2, _] = &site.nodes[..] else { unreachable!() };
    lb1.run("apply api.yaml").expect(true, &[]);
    let keys: Vec<_> = (0..15).map(|number| sign_up(lb1, &format!("user{number}"))).collect();
    // lb1 serves no request, so it knows only the usage of the keys that it owns.
    for key in &keys {
        assert_eq!(request(lb2, key), 200);
    }
    let revoked = sign_up(lb1, "revoked");
    for command in [
        "api-keys revoke revoked --store customers",
        "ban 203.0.113.1",
        "ban 203.0.113.2 --for 60d",
        "ban 203.0.113.3 --for 1d",
        "backend add --rule web 10.0.0.254:82",
        "drain 10.0.0.254:81",
        "backup backup.tar.gz",
    ] {
        lb1.run(command).expect(true, &[]);
    }
    assert_eq!(count_private_files(&site.path("backup.tar.gz")), 1);
    assert!(!lb1.state_path("pending-backup").exists());
    site.nodes.iter_mut().for_each(Member::kill);

    let lb4 = site.add_host();
    lb4.clock_offset = Some("+31d");
    restore(lb4, "--node-name lb4").expect(true, &["made 31d ago", "revocations"]);
    count_private_files(&lb4.state_path(""));
    lb4.start();
    lb4.wait_for(|status| runs(status, 1));
    assert_eq!([request(lb4, &sign_up(lb4, "new")), request(lb4, &revoked)], [200, 401]);
    let bans = lb4.run("bans").expect(true, &["203.0.113.1", "203.0.113.2"]);
    assert!(!bans.contains("203.0.113.3"), "{bans}");

    let invitation = invite(lb4);
    let lb5 = site.add_host();
    lb5.clock_offset = Some("+31d");
    join(lb5, &invitation, "lb5").expect(true, &[]);
    lb5.start();
    site.wait_for_voters(&[3, 4]);
    let lb5 = &site.nodes[4];
    lb5.wait_for(|status| runs(status, 1));
    for key in &keys {
        assert_eq!([(); 3].map(|()| request(lb5, key)), [200, 200, 429]);
    }
    lb5.run("apply blue.yaml").expect(true, &["revision 2 is active on 2 of 2"]);
    for _ in 0..2 {
        assert_eq!(lb5.backend().as_deref(), Ok("green"), "blue is still drained");
    }
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn former_member_joins_a_restored_cluster_without_its_later_state() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(2);
    for command in ["backup backup.tar.gz", "keys rotate", "ban 203.0.113.1"] {
        site.nodes[0].run(command).expect(true, &[]);
    }
    let [lb1, lb2] = &mut site.nodes[..] else { unreachable!() };
    lb2.stop();
    lb1.stop();
    restore(lb1, "--force --node-name lb1").expect(true, &[]);
    lb1.start();
    lb1.wait_for(|status| status["ready"] == true);
    join(lb2, &format!("{} --force", invite(lb1)), "lb2").expect(true, &[]);
    lb2.start();
    site.wait_for_voters(&[0, 1]);
    for node in &site.nodes {
        assert!(!node.run("bans").expect(true, &[]).contains("203.0.113.1"));
    }
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn missing_usage_is_reported_and_a_complete_backup_is_kept() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.write("api.yaml", &rules(81, QUOTA));
    site.nodes[0].run("apply api.yaml").expect(true, &[]);
    site.nodes[2].kill();
    site.nodes[0].run("backup backup.tar.gz").expect(true, &["warning: lb3"]);
    site.nodes[1].kill();
    let lb1 = &site.nodes[0];
    for command in ["backup backup.tar.gz", "restore --verify backup.tar.gz"] {
        lb1.run(command).expect(false, &["missing a part of the rate limit usage", "lb2", "lb3"]);
    }
    lb1.run("restore --verify backup.tar.gz.old").expect(true, &[]);
    lb1.run("backup blue.yaml").expect(false, &["not written by `tidegate backup`"]);
}

#[test]
#[ignore = "needs root"]
fn restore_protects_running_members_and_existing_state() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    site.add_host();
    let [lb1, lb2] = &site.nodes[..] else { unreachable!() };
    for command in ["backup backup.tar.gz", "keys rotate", "ban 203.0.113.1"] {
        lb1.run(command).expect(true, &[]);
    }
    restore(lb1, "--force --ignore-member 10.0.0.1:9090").expect(false, &["a running node uses"]);
    restore(lb2, "--force").expect(false, &["still responds at 10.0.0.1:9090"]);
    restore(lb2, "--verify").expect(true, &["verified the backup of lb1"]);
    let archive = fs::read(site.path("backup.tar.gz")).unwrap();
    fs::write(site.path("backup.tar.gz"), &archive[..archive.len() - 1]).unwrap();
    restore(lb2, "--force").expect(false, &["truncated"]);
    assert_eq!(fs::read_dir(lb2.dir.path()).unwrap().count(), 0);
    fs::write(site.path("backup.tar.gz"), archive).unwrap();

    let lb1 = &mut site.nodes[0];
    lb1.stop();
    let other_service = lb1.host().run_inside(|| TcpListener::bind("10.0.0.1:9090").unwrap());
    restore(lb1, "--no-start").expect(false, &["already contains state", "--force"]);
    restore(lb1, "--force --ignore-member 10.0.0.1:9090").expect(true, &["before-restore"]);
    drop(other_service);
    lb1.start();
    let status = lb1.wait_for(|status| status["ready"] == true);
    assert_eq!(status["gossip"]["keys"], serde_json::json!([1]));
    assert!(!lb1.run("bans").expect(true, &[]).contains("203.0.113.1"));
}

#[test]
#[ignore = "needs root"]
fn standalone_node_gets_its_own_files_back_and_external_files_are_listed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let external = site.path("external.html");
    site.write("external.html", "external");
    let old = site.add_configured_host();
    let own = old.dir.path().join("pages/own.html");
    fs::create_dir(own.parent().unwrap()).unwrap();
    fs::write(&own, "own").unwrap();
    let rules =
        rules(81, &format!("{QUOTA}    error_pages: {{ 502: {own:?}, 503: {external:?} }}\n"));
    let config = format!("state_dir: state\nadmin: {{ token_file: token }}\n{rules}");
    fs::write(old.dir.path().join("lb.yaml"), config).unwrap();
    old.start();
    old.wait_for(|status| status["ready"] == true);
    let key = sign_up(old, "acme");
    assert_eq!(request(old, &key), 200);
    old.run("backup backup.tar.gz").expect(true, &["not included", "external.html"]);
    restore(old, "--force").expect(false, &["a running node uses"]);
    old.kill();
    for file in [&own, &external] {
        fs::remove_file(file).unwrap();
    }

    let new = site.add_host();
    restore(new, "--no-start").expect(false, &["external.html is missing", "backup is restored"]);
    assert!(!own.exists() && !external.exists());
    fs::write(external, "external").unwrap();
    new.start();
    new.wait_for(|status| status["ready"] == true);
    assert_eq!([(); 3].map(|()| request(new, &key)), [200, 200, 429]);
}

#[test]
#[ignore = "needs root"]
fn restore_neither_follows_nor_replaces_symbolic_links() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let (outside, page) = (site.path("outside"), site.path("outside/page.html"));
    fs::create_dir(&outside).unwrap();
    fs::write(&page, "old").unwrap();
    let node = site.add_configured_host();
    let dir = node.dir.path().to_owned();
    symlink(&outside, dir.join("pages")).unwrap();
    symlink(&page, dir.join("link.html")).unwrap();
    let rules = rules(81, "    error_pages: { 502: pages/page.html, 503: link.html }\n");
    let config = format!("state_dir: state\nadmin: {{ token_file: token }}\n{rules}");
    fs::write(dir.join("lb.yaml"), config).unwrap();
    node.start();
    node.wait_for(|status| status["ready"] == true);
    node.run("backup backup.tar.gz").expect(true, &[]);
    node.kill();
    fs::write(&page, "new").unwrap();
    fs::remove_file(dir.join("state/lock")).unwrap();

    for (name, target) in [("lock", outside.join("lock")), ("before-restore", outside.clone())] {
        let link = dir.join("state").join(name);
        symlink(target, &link).unwrap();
        restore(node, "--force").expect(false, &[name, "is a symbolic link; delete it"]);
        fs::remove_file(link).unwrap();
    }
    restore(node, "--force").expect(true, &["pages is a symbolic link"]);
    assert_eq!(fs::read_to_string(dir.join("link.html")).unwrap(), "new");
    assert_eq!(fs::read_dir(outside).unwrap().count(), 1);
}

#[test]
#[ignore = "needs root"]
fn hidden_file_is_saved_and_a_disabled_section_needs_no_file() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let extra =
        "    error_pages: { 502: .page.html }\n    tls: { enabled: false, cert: old.pem }\n";
    let old = site.add_configured_host();
    fs::write(old.dir.path().join(".page.html"), "page").unwrap();
    start_standalone(old, &rules(81, extra));
    let output = old.run("backup backup.tar.gz").expect(true, &[]);
    assert!(!output.contains("not included"), "{output}");
    fs::remove_file(old.dir.path().join(".page.html")).unwrap();
    old.run("backup incomplete.tar.gz").expect(false, &["is missing", ".page.html"]);

    let new = site.add_host();
    let output = restore(new, "--no-start").expect(true, &["instead of .page.html"]);
    assert!(!output.contains("old.pem"), "{output}");
    assert_eq!(fs::read_to_string(new.dir.path().join("restored/_page.html")).unwrap(), "page");
}

#[test]
#[ignore = "needs root"]
fn usage_is_not_missing_if_the_absent_nodes_have_none() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut without_limits = Site::start(3);
    without_limits.nodes[1..].iter_mut().for_each(Member::kill);
    without_limits.nodes[0].run("backup backup.tar.gz").expect(true, &[]);

    // Two seeds have never joined, and lb3 and lb4 hand their usage over when they stop.
    let mut site = Site::start(0);
    let peers = [1, 2, 3, 4, 8, 9].map(|host| format!("10.0.0.{host}:9090")).join(", ");
    for number in 1..=4 {
        let node = site.add_configured_host();
        if number == 1 {
            node.edit_config("peers: []", &format!("peers: [{peers}]"));
        }
        node.start();
    }
    site.wait_for_voters(&[0, 1, 2, 3]);
    site.write("api.yaml", &rules(81, QUOTA));
    site.nodes[0].run("apply api.yaml --force").expect(true, &[]);
    site.nodes[2..].iter_mut().for_each(Member::stop);
    for absent in ["lb3", "lb4", "10.0.0.9:9090"] {
        site.nodes[0].wait_for_output("members", &format!("{absent} is expected"));
    }
    // The silent seeds may still have API keys, so the exit status does not matter here.
    let output = site.nodes[0].run("backup backup.tar.gz").text;
    assert!(output.contains("wrote") && !output.contains("usage"), "{output}");
}

#[test]
#[ignore = "needs root"]
fn backup_of_a_standalone_node_restores_its_overrides() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let old = site.add_configured_host();
    start_standalone(old, &rules(81, "    balance: active_standby\n"));
    old.wait_for(|status| status["active_backends"].is_object());
    for command in ["ban 203.0.113.1", "backend add 10.0.0.254:82", "backup backup.tar.gz"] {
        let output = old.run(command).expect(true, &[]);
        assert!(!output.contains("will be lost") && !output.contains("does not save"), "{output}");
    }
    old.kill();

    let new = site.add_host();
    restore(new, "--no-start").expect(true, &[]);
    new.start();
    new.wait_for(|status| status["ready"] == true);
    new.run("bans").expect(true, &["203.0.113.1"]);
    new.run("status").expect(true, &["10.0.0.254:82", "standalone"]);
}

#[test]
#[ignore = "needs root"]
fn private_listeners_stay_private_and_unfit_settings_are_named() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let old = site.add_configured_host();
    let settings = "max_memory: 999999GiB\nfloating_ips: [{ address: 10.0.0.100, nodes: [lb9] }]\n\
                    admin: { health_endpoint: \"10.0.0.1:9901\",";
    old.edit_config("admin: {", settings);
    old.start();
    old.wait_for_output("backup backup.tar.gz", "wrote");
    old.kill();

    let new = site.add_host();
    new.ip("address flush dev eth0");
    new.ip("address add 198.51.100.1/24 dev eth0");
    new.ip("address add 10.8.0.1/24 dev eth0");
    new.ip("route add default via 198.51.100.254");
    let config = || fs::read_to_string(new.dir.path().join("lb.yaml")).unwrap_or_default();
    for options in ["--node-name lb2", "--node-name lb2 --advertise 198.51.100.1"] {
        restore(new, options).expect(false, &["`cluster.bind_addr` was 10.0.0.1:9090", "--bind"]);
        assert_eq!(config(), "");
    }
    let named = ["to 10.8.0.1:9090", "to 10.8.0.1:9901", "`max_memory`", "outside the", "`nodes`"];
    restore(new, "--node-name lb2 --advertise 10.8.0.1").expect(true, &named);
    assert!(!config().contains("198.51.100.1"), "{}", config());
    restore(new, "--node-name lb2 --force --bind 198.51.100.1:9090")
        .expect(true, &["`admin.health_endpoint` was not copied"]);
    assert_eq!(config().matches("198.51.100.1").count(), 1, "{}", config());
}

#[test]
#[ignore = "needs root"]
fn archive_passes_through_a_pipe() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(3);
    let lb1 = &site.nodes[0];
    let pipe = shell(&site, lb1, "\"$0\" backup - | \"$0\" restore --verify -");
    pipe.expect(true, &["wrote standard output", "verified the backup of lb1"]);
    let cut = shell(&site, lb1, "\"$0\" backup - | head -c -1 | \"$0\" restore --verify -");
    cut.expect(false, &["cannot use standard input", "truncated"]);
    shell(&site, lb1, "\"$0\" backup - > /dev/full").expect(false, &["cannot write to standard"]);
}

#[test]
#[ignore = "needs root"]
fn metric_shows_only_complete_and_stored_backups_and_survives_a_restart() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let node = site.add_configured_host();
    let page = node.dir.path().join("page.html");
    fs::write(&page, "page").unwrap();
    start_standalone(node, &rules(81, "    error_pages: { 502: page.html }\n"));
    node.run("backup no-such-directory/backup.tar.gz").expect(false, &["cannot write"]);
    fs::remove_file(&page).unwrap();
    node.run("backup backup.tar.gz").expect(false, &["incomplete"]);
    assert_eq!(metric(node, LAST_BACKUP), Some(0.0));

    fs::write(&page, "page").unwrap();
    node.run("backup backup.tar.gz").expect(true, &[]);
    let time = metric(node, LAST_BACKUP);
    assert!(time > Some(1e9), "{time:?}");
    node.kill();
    node.start();
    node.wait_for(|status| status["ready"] == true);
    assert_eq!(metric(node, LAST_BACKUP), time);
}

#[test]
#[ignore = "needs root"]
fn drill_has_no_floating_ips_webhooks_or_orders_until_the_key_is_removed() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(0);
    let old = site.add_configured_host();
    old.edit_config("cluster:\n", "floating_ips: [10.0.0.100]\ncluster:\n");
    old.start();
    let acme = "    tls: { acme: { domains: [a.test], directory: \"https://10.0.0.254:84/\" } }\n";
    site.write("api.yaml", &(rules(81, acme) + "notify: [\"http://10.0.0.254:83/\"]\n"));
    site.wait_for_cluster();
    for command in ["apply api.yaml", "backup backup.tar.gz"] {
        site.nodes[0].run(command).expect(true, &[]);
    }
    site.nodes[0].kill();
    site.nodes[0].ip("link set eth0 down");
    let ca = site.gateway().run_inside(|| TcpListener::bind("10.0.0.254:84").unwrap());
    ca.set_nonblocking(true).unwrap();

    let lb2 = site.add_host();
    restore(lb2, "--drill --node-name lb2").expect(true, &["this is a drill"]);
    lb2.start();
    lb2.wait_for(|status| runs(status, 1));
    let invitation = invite(lb2);
    let lb3 = site.add_host();
    join(lb3, &invitation, "lb3").expect(true, &[]);
    lb3.start();
    site.wait_for_voters(&[1, 2]);
    for node in &site.nodes[1..] {
        // A node with a peer places its first order after 2 s.
        let has_waited = || metric(node, "tidegate_uptime_seconds").filter(|time| *time > 5.0);
        wait_until_with_message(TIMEOUT, paced(has_waited), String::new);
        assert!(!node.run("ips").text.contains("10.0.0.100"));
        assert_eq!(metric(node, "tidegate_webhook_"), None);
        node.run("notify test").expect(false, &["it is a drill"]);
    }
    assert!(ca.accept().is_err());

    for node in &site.nodes[1..] {
        node.edit_config("drill: true", "");
        node.run("reload").expect(true, &[]);
        node.wait_for_output("ips", "10.0.0.100");
        assert!(metric(node, "tidegate_webhook_").is_some());
    }
    wait_until_with_message(TIMEOUT, paced(|| ca.accept().ok()), || "no order".to_owned());
}

/// The value of the first series whose name starts with `name`.
fn metric(node: &Member, name: &str) -> Option<f64> {
    let request = "GET /metrics HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer secret\r\n\
                   Connection: close\r\n\r\n";
    let mut stream = node.host().run_inside(|| TcpStream::connect("127.0.0.1:9900").unwrap());
    stream.write_all(request.as_bytes()).unwrap();
    let text = io::read_to_string(stream).unwrap();
    text.lines().find(|line| line.starts_with(name))?.rsplit(' ').next()?.parse().ok()
}

/// Runs a shell command on the host of `node`. `$0` is the binary.
fn shell(site: &Site, node: &Member, line: &str) -> Output {
    let mut command = Command::new("sh");
    command.args(["-c", line]).arg(binary()).env("TIDEGATE_TOKEN_FILE", site.path("token"));
    let output = node.host().run_inside(|| try_run(&mut command, TIMEOUT)).expect("timed out");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    Output { succeeded: output.status.success(), text }
}

fn start_standalone(node: &mut Member, rules: &str) {
    let config = format!("state_dir: state\nadmin: {{ token_file: token }}\n{rules}");
    fs::write(node.dir.path().join("lb.yaml"), config).unwrap();
    node.start();
    node.wait_for(|status| status["ready"] == true);
}

fn restore(host: &Member, options: &str) -> Output {
    let dir = host.dir.path().display();
    host.run(&format!("restore backup.tar.gz --config {dir}/lb.yaml {options}"))
}

fn sign_up(node: &Member, user: &str) -> String {
    let output = node.run(&format!("api-keys add {user} --store customers")).expect(true, &[]);
    output.lines().find(|line| line.starts_with("tg_")).unwrap().to_owned()
}

fn request(node: &Member, key: &str) -> u16 {
    node.host().run_inside(|| status(([127, 0, 0, 1], 8080).into(), key))
}
