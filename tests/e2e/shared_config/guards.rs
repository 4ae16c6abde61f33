//! Checks that keep an operator from losing traffic by accident.

use std::fs;
use std::process::Command;
use std::time::Duration;

use super::site::{REQUIREMENTS, Site, failing_rules, rules};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::server::temp_dir;
use crate::harness::{acquire_permit, run};
use crate::namespace::isolated;

#[test]
#[ignore = "needs root"]
fn expiry_warning_names_the_operators_file() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let (site, certs) = (Site::start(1), Certs::generate());
    site.write("tls.yaml", &rules(81, &format!("    tls: {{ {} }}\n", certs.yaml_pair("expired"))));
    let subject = format!("the certificate {} expired", certs.path("expired.crt"));
    let output = site.nodes[0].run("apply tls.yaml --dry-run");
    let text = output.expect(true, &[&subject, "then run `tidegate apply` again"]);
    let mut warnings = text.lines().filter(|line| line.starts_with("warning"));
    assert!(!warnings.any(|warning| warning.contains("shared-config")), "{text}");
}

#[test]
#[ignore = "needs root"]
fn reload_keeps_the_nodes_own_rules_until_the_first_apply() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let node = &site.nodes[0];
    node.edit_config("workers: 1\n", &format!("workers: 1\n{}", rules(81, "")));
    node.run("reload").expect(true, &[]);
    node.edit_config(&rules(81, ""), "");
    node.run("reload").expect(false, &["keep the rules in the file"]);
    assert_eq!(node.backend().as_deref(), Ok("blue"));
    node.run("apply green.yaml").expect(true, &[]);
    node.run("reload").expect(true, &[]);
    site.wait_for_revision(1, "green");
}

#[test]
#[ignore = "needs root"]
fn dry_run_finds_a_disk_that_cannot_be_written() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(2);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.nodes[1].set_store_writable(false);
    // The node already has the bundle of the rollback.
    for command in ["apply green.yaml", "config rollback 1"] {
        for option in [" --dry-run", ""] {
            let output = site.nodes[0].run(&format!("{command}{option}"));
            output.expect(false, &["lb2  UNREACHABLE: cannot write to", "lb2 cannot take part"]);
        }
    }
}

#[test]
#[ignore = "needs root"]
fn dead_backends_get_no_traffic_but_a_failed_probation_affects_it() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    site.write("renamed.yaml", &rules(83, "").replace("name: web", "name: www"));
    let expected = ["`www` would have no available", "nothing was applied"];
    site.nodes[0].run("apply renamed.yaml").expect(false, &expected);
    site.wait_for_revision(1, "blue");

    site.write("failing.yaml", &failing_rules(82, ""));
    let expected = ["failed its probation", "traffic was affected", "ran on lb1"];
    let text = site.nodes[0].run("apply failing.yaml").expect(false, &expected);
    assert!(!text.contains("nothing was applied"), "{text}");
    site.wait_for_revision(1, "blue");
}

#[test]
#[ignore = "needs root"]
fn rejected_apply_keeps_the_cached_responses() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let node = &site.nodes[0];
    let mut app = Backend::start(site.gateway(), ([10, 0, 0, 254], 84).into(), "app", &["--http"]);
    site.write("cached.yaml", &rules(84, "    cache: { default_ttl: 1h }\n"));
    site.write("down.yaml", &rules(83, "    cache: { default_ttl: 2h }\n"));
    node.run("apply cached.yaml").expect(true, &[]);
    assert_eq!(node.backend().as_deref(), Ok("app"));
    node.run("apply down.yaml").expect(false, &["`web` would have no available"]);
    app.kill();
    assert_eq!(node.backend().as_deref(), Ok("app"));
}

/// Periodic checks never change a verdict during this test.
#[test]
#[ignore = "needs root"]
fn apply_and_rollback_check_the_pools_that_gain_traffic() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(2);
    let check = "health_check: { type: http, interval: 1m, timeout: 5s, rise: 100, fall: 100 }";
    for (file, weights) in [("old.yaml", [1, 0]), ("new.yaml", [0, 1])] {
        let text = format!(
            "upstreams:
  - {{ name: old, backends: ['10.0.0.254:83'], {check} }}
  - {{ name: new, backends: ['10.0.0.254:84'], {check} }}
rules:
  - {{ name: web, listen: '0.0.0.0:8080', protocol: http, routes: [{{ name: shop, groups: [
      {{ upstream: old, weight: {} }}, {{ upstream: new, weight: {} }}] }}] }}
",
            weights[0], weights[1]
        );
        site.write(file, &text);
    }
    let start = |name, port| {
        Backend::start(site.gateway(), ([10, 0, 0, 254], port).into(), name, &["--http"])
    };
    let (mut old, mut new, node) = (start("old", 83), start("new", 84), &site.nodes[0]);
    node.run("apply old.yaml").expect(true, &[]);
    new.kill();
    let rejection = ["failed its health check", "`web/shop` would have no", "nothing was applied"];
    node.run("apply new.yaml").expect(false, &rejection);
    site.wait_for_revision(1, "old");

    new.restart();
    node.run("apply new.yaml").expect(true, &[]);
    site.wait_for_revision(2, "new");
    old.kill();
    node.run("config rollback").expect(false, &rejection);
    // Requests that already fail lose nothing.
    new.kill();
    node.run("config rollback").expect(true, &[]);
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn allow_missing_needs_a_majority_and_a_successful_probation() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(3);
    site.write("dead.yaml", &failing_rules(82, ""));
    site.wait_for_voters(&[0, 1, 2]);
    site.nodes[2].kill();
    let lb1 = &site.nodes[0];
    lb1.run("apply blue.yaml").expect(false, &["lb3 cannot take part", "--allow-missing"]);
    lb1.run("apply blue.yaml --allow-missing").expect(true, &["revision 1 is active on 2 of 3"]);
    lb1.run("apply dead.yaml --allow-missing").expect(false, &["failed its probation"]);
    site.nodes[1].kill();
    site.nodes[0].run("apply green.yaml --allow-missing").expect(false, &["no majority"]);
    assert_eq!(site.nodes[0].backend().as_deref(), Ok("blue"));
}

#[test]
#[ignore = "release: expensive variant; needs root"]
fn rollback_restores_addresses_that_no_longer_resolve() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    isolated(|| {
        let directory = temp_dir();
        for (name, text) in
            [("hosts", "10.0.0.254 app.test\n"), ("resolv.conf", "nameserver 127.0.0.1\n")]
        {
            let file = directory.path().join(name);
            fs::write(&file, text).unwrap();
            let mut mount = Command::new("mount");
            run(mount.arg("--bind").arg(file).arg(format!("/etc/{name}")), Duration::from_secs(60));
        }
        let mut site = Site::start(1);
        site.write("named.yaml", &rules(81, "").replace("10.0.0.254", "app.test"));
        site.write("dead.yaml", &failing_rules(82, ""));
        site.nodes[0].run("apply named.yaml").expect(true, &[]);
        fs::write(directory.path().join("hosts"), "").unwrap();
        // The resolver of a new process has nothing cached.
        site.nodes[0].upgrade();
        site.wait_for_revision(1, "blue");
        site.nodes[0].run("apply dead.yaml").expect(false, &["failed its probation"]);
        site.wait_for_revision(1, "blue");
    });
}

#[test]
#[ignore = "needs root"]
fn apply_reports_why_requests_would_not_be_served() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    site.nodes[0].run("apply blue.yaml").expect(true, &[]);
    for (setting, cause) in [
        (
            "routes: [{ match: { path_prefix: / }, backends: ['10.0.0.254:83'] }]",
            "backend 10.0.0.254:83",
        ),
        ("auth: { forward: 'http://10.0.0.254:83/' }", "auth service 10.0.0.254:83"),
        ("health_check: { type: http, expect_body: typo }", "backend 10.0.0.254:81"),
    ] {
        site.write("broken.yaml", &rules(81, &format!("    {setting}\n")));
        let expected = format!("REJECTED: {cause} failed its health check (");
        site.nodes[0].run("apply broken.yaml").expect(false, &[&expected]);
        site.wait_for_revision(1, "blue");
    }
}

#[test]
#[ignore = "needs root"]
fn dry_run_finds_the_conflict_of_a_widened_listener() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let site = Site::start(1);
    let node = &site.nodes[0];
    site.write("narrow.yaml", &rules(81, "").replace("0.0.0.0:", "10.0.0.1:"));
    node.run("apply narrow.yaml").expect(true, &[]);
    node.run("apply blue.yaml --dry-run").expect(true, &[]);
    let _other = Backend::start(node.host(), ([127, 0, 0, 1], 8080).into(), "other", &["--http"]);
    node.run("apply blue.yaml --dry-run").expect(false, &["cannot listen on 0.0.0.0:8080"]);
}

#[test]
#[ignore = "needs root"]
fn upgrade_does_not_return_to_the_rules_in_the_file() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let mut site = Site::start(1);
    let node = &mut site.nodes[0];
    node.run("apply green.yaml").expect(true, &[]);
    node.edit_config("  shared_config: true\n", &rules(81, ""));
    node.try_upgrade().unwrap_err().expect(false, &["revision 1", "`cluster.shared_config`"]);
    assert_eq!(node.backend().as_deref(), Ok("green"));
}

fn write_site(cluster: &Site, name: &str, status: u16) {
    let route = format!("{{ match: {{ host: {name}.test }}, respond: {status} }}");
    let text = format!("rules:\n  - extend: web\n    routes:\n      - {route}\n");
    cluster.write(&format!("conf.d/{name}.yaml"), &text);
}

/// Starts `size` nodes, and applies the sites `git` and `shop`.
fn start_with_sites(size: usize) -> Site {
    let cluster = Site::start(size);
    fs::create_dir(cluster.path("conf.d")).unwrap();
    cluster.write(
        "conf.d/00-web.yaml",
        "rules: [{ name: web, listen: '0.0.0.0:8080', protocol: http }]\n",
    );
    write_site(&cluster, "git", 200);
    write_site(&cluster, "shop", 200);
    let added = "+ 2 sites added: git.test (git.yaml), shop.test (shop.yaml)";
    cluster.nodes[0].run("apply conf.d").expect(true, &[added]);
    cluster
}

#[test]
#[ignore = "needs root"]
fn apply_rollback_and_history_name_sites_and_files() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let cluster = start_with_sites(1);
    let node = &cluster.nodes[0];
    write_site(&cluster, "blog", 200);
    write_site(&cluster, "shop", 503);
    cluster.write("conf.d/office.yaml", "networks: { office: [192.0.2.0/24] }\n");
    let expected = [
        "+ rule web: site blog.test (blog.yaml:4)\n",
        "~ rule web: site shop.test (shop.yaml:4): respond.status\n",
        "+ office.yaml: configuration file",
    ];
    for command in ["apply conf.d --dry-run", "apply conf.d"] {
        let text = node.run(command).expect(true, &expected);
        assert!(!text.contains("routes[") && !text.contains("git"), "{text}");
    }
    let summary = "blog.test (blog.yaml) added, shop.test (shop.yaml) changed, office.yaml added";
    node.run("config history").expect(true, &[summary]);
    node.run("config rollback").expect(true, &["- 1 site removed: blog.test (blog.yaml)"]);
}

#[test]
#[ignore = "needs root"]
fn removing_all_sites_needs_its_own_option() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let cluster = start_with_sites(3);
    let node = &cluster.nodes[1];
    let expected = [
        "- 2 sites removed",
        "nothing was applied: this change removes 2 of 2 hosts from rule web (git.test, shop.test)",
        "apply the whole directory, or add `--allow-removal`",
    ];
    for option in ["", " --dry-run", " --force"] {
        node.run(&format!("apply conf.d/00-web.yaml{option}")).expect(false, &expected);
    }
    node.run("apply conf.d/00-web.yaml --allow-removal --expect 1").expect(true, &["revision 2"]);
    node.run("config rollback").expect(true, &["+ 2 sites added", "revision 3"]);
    // A second rollback would undo the first.
    node.run("config rollback").expect(false, &["`--allow-removal`"]);
    node.run("config rollback --allow-removal --dry-run").expect(true, &["valid on 3 of 3"]);
}

#[test]
#[ignore = "needs root"]
fn undoing_the_last_apply_may_remove_its_sites() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let cluster = start_with_sites(1);
    let node = &cluster.nodes[0];
    node.run("apply conf.d/00-web.yaml --allow-removal").expect(true, &["revision 2"]);
    node.run("apply conf.d").expect(true, &["revision 3"]);
    node.run("config rollback --dry-run").expect(true, &["- 2 sites removed"]);
    write_site(&cluster, "blog", 200);
    node.run("apply conf.d").expect(true, &["revision 4"]);
    node.run("config rollback 2").expect(false, &["`--allow-removal`"]);
}
