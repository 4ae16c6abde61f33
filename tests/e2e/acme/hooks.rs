//! dns-01 through a DNS hook.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use serde_json::json;

use super::ca::{Ca, CaOptions};
use super::front::CHALLENGE;
use super::lifecycle::ProcessGroup;
use super::scenario;
use super::site::{REDIRECT, Site, rules, wait_for, wait_ready};
use crate::harness::{Requirement, binary};

const CURL: [Requirement; 1] = [Requirement::Tool("curl", "curl")];
const DNS: &str = ", dns: { hook: api, propagation_delay: 0s }";
/// Like many real hooks, it removes the whole record set. It fails while `hook.broken` exists.
const HOOK: &str = r#"#!/bin/sh -e
test ! -e "$0.broken"
case $1 in present) action=set;; cleanup) action=clear;; esac
curl -sf --noproxy '*' -d "{\"host\": \"$2\", \"value\": \"$3\"}" 10.0.0.254:8055/$action-txt
echo "$1 $2" >> "$0.calls"
"#;

/// Returns the `dns_hooks` section, and a function that lists the successful calls.
fn install_hook(site: &Site) -> (String, impl Fn() -> Vec<String> + use<>) {
    let (hook, calls) = (site.write("hook", HOOK), site.write("hook.calls", ""));
    fs::set_permissions(&hook, Permissions::from_mode(0o755)).unwrap();
    let list = move || fs::read_to_string(&calls).unwrap().lines().map(str::to_owned).collect();
    (format!("dns_hooks: {{ api: {hook:?} }}\n"), list)
}

#[test]
#[ignore = "needs root and Pebble"]
fn name_and_wildcard_take_turns_at_the_target_of_their_alias() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(2), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        site.change_dns(
            "set-cname",
            &json!({"host": "_acme-challenge.a.test.", "target": "b.test."}),
        );
        site.start(&rules(&ca.section(&["a.test", "*.a.test"], DNS), &hooks));
        site.wait_for_certificate(&ca, "a.test");
        site.wait_for_certificate(&ca, "www.a.test");
        wait_for("the last cleanup", || calls().get(3).cloned());
        assert_eq!(calls(), ["present b.test.", "cleanup b.test."].repeat(2));
        assert_eq!(ca.counts(), [1, 2, 2]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn cleanup_is_retried_after_a_crash_although_the_name_is_gone() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        ca.front().hold(CHALLENGE);
        site.start(&rules(&ca.section(&["*.a.test"], DNS), &hooks));
        wait_for("the value is published", || calls().pop());
        site.nodes[0].kill();
        let broken = site.write("hook.broken", "");
        let config = site.config(0, &format!("rules:\n{REDIRECT}{hooks}"));
        site.nodes[0].rewrite_config(&config);
        site.nodes[0].relaunch();
        wait_for("a failure", || site.nodes[0].log().find("`api cleanup` failed"));
        fs::remove_file(broken).unwrap();
        let retry = wait_for("the retry", || calls().get(1).cloned());
        assert_eq!(retry, "cleanup _acme-challenge.a.test.");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn value_is_removed_when_the_whole_cluster_stops() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(2), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        ca.front().hold(CHALLENGE);
        site.start(&rules(&ca.section(&["*.a.test"], DNS), &hooks));
        wait_for("the value is published", || calls().pop());
        site.nodes.iter().for_each(|node| node.signal(libc::SIGTERM));
        wait_for("the value is removed", || {
            calls().pop().filter(|call| call.starts_with("cleanup"))
        });
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn hook_is_not_called_while_the_alias_is_unknown() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        site.change_dns("set-servfail", &json!({"host": "_acme-challenge.a.test."}));
        site.start(&rules(&ca.section(&["*.a.test"], DNS), &hooks));
        wait_for("a failure", || site.nodes[0].log().find("cannot look up the CNAME record"));
        assert_eq!(calls(), [""; 0]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn upgrade_leaves_the_value_to_the_new_process() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        site.start(&format!("rules:\n{REDIRECT}{hooks}"));
        let mut command = Command::new(binary());
        command.process_group(0);
        let _group = ProcessGroup(site.nodes[0].relaunch_with(command));
        wait_ready(&site.nodes[0]);
        site.reload(&rules(&ca.section(&["*.a.test"], &DNS.replace("0s", "30m")), &hooks));
        wait_for("the value is published", || calls().pop());
        for upgrades in 1..=6 {
            site.run(0, "upgrade");
            let call = wait_for("the order is resumed", || calls().get(upgrades).cloned());
            assert_eq!(call, "present _acme-challenge.a.test.");
        }
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn names_with_the_same_alias_target_take_turns() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        let names = ["a.test", "b.test", "c.test"];
        for name in names {
            let host = format!("_acme-challenge.{name}.");
            site.change_dns("set-cname", &json!({"host": host, "target": "d.test."}));
        }
        site.start(&rules(&ca.section(&names, DNS), &hooks));
        wait_for("the last cleanup", || calls().get(5).cloned());
        assert_eq!(calls(), ["present d.test.", "cleanup d.test."].repeat(3));
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn hook_failure_is_logged_although_another_challenge_succeeds() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, _) = install_hook(&site);
        site.write("hook.broken", "");
        site.start(&rules(&ca.section(&["a.test"], DNS), &hooks));
        site.wait_for_certificate(&ca, "a.test");
        wait_for("the warning", || site.nodes[0].log().find("`api present` failed"));
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn changed_propagation_delay_applies_to_a_waiting_order() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        site.start(&rules(&ca.section(&["*.a.test"], &DNS.replace("0s", "30m")), &hooks));
        wait_for("the value is published", || calls().pop());
        site.reload(&rules(&ca.section(&["*.a.test"], DNS), &hooks));
        site.wait_for_certificate(&ca, "www.a.test");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn hooks_with_the_same_program_take_turns() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (_, calls) = install_hook(&site);
        let hook =
            site.write("hook", "#!/bin/sh\n(echo start; sleep 1; echo end) >> \"$0.calls\"\n");
        let others = format!(
            "  - {{ name: other, listen: \"0.0.0.0:444\", protocol: http, tls: {{ {} }}, \
             routes: [{{ respond: 204 }}] }}\ndns_hooks: {{ api: {hook:?}, other: {hook:?} }}\n",
            ca.section(&["*.b.test"], &DNS.replace("api", "other"))
        );
        site.start(&rules(&ca.section(&["*.a.test"], DNS), &others));
        assert_eq!(wait_for("the second line", || calls().get(1).cloned()), "end");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn orders_that_wait_for_an_alias_target_do_not_block_other_names() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, _) = install_hook(&site);
        let names: Vec<_> = (0..9).map(|index| format!("s{index}.test")).collect();
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        for name in &names {
            let host = format!("_acme-challenge.{name}.");
            site.change_dns("set-cname", &json!({"host": host, "target": "d.test."}));
        }
        let waiting = format!(
            "  - {{ name: other, listen: \"0.0.0.0:444\", protocol: http, tls: {{ {} }}, \
             routes: [{{ respond: 204 }}] }}\n{hooks}",
            ca.section(&names, &DNS.replace("0s", "30m"))
        );
        site.start(&rules(&ca.section(&["a.test"], ""), &waiting));
        site.wait_for_certificate(&ca, "a.test");
        wait_for("the slots are full", || {
            (site.nodes[0].log().matches("ordering certificate").count() > 8).then_some(())
        });
        site.reload(&rules(&ca.section(&["a.test", "b.test"], ""), &waiting));
        site.wait_for_certificate(&ca, "b.test");
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn retried_cleanup_waits_for_another_name_at_the_alias_target() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        for name in ["a.test", "b.test"] {
            let host = format!("_acme-challenge.{name}.");
            site.change_dns("set-cname", &json!({"host": host, "target": "d.test."}));
        }
        // Cleanups fail until both values have been published.
        let condition = r#"test $1 = present || test $(wc -l < "$0.calls") -ge 2"#;
        site.write("hook", &HOOK.replace(r#"test ! -e "$0.broken""#, condition));
        site.start(&rules(&ca.section(&["a.test"], DNS), &hooks));
        site.wait_for_certificate(&ca, "a.test");
        site.reload(&rules(&ca.section(&["a.test", "b.test"], &DNS.replace("0s", "30m")), &hooks));
        wait_for("the second value", || calls().get(1).cloned());
        wait_for("the retry", || site.nodes[0].log().find("postponing the removal"));
        assert_eq!(calls(), ["present d.test."; 2]);
        site.reload(&rules(&ca.section(&["a.test", "b.test"], DNS), &hooks));
        site.wait_for_certificate(&ca, "b.test");
        wait_for("both cleanups", || calls().get(3).cloned());
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn hook_that_is_corrected_during_an_order_is_used_immediately() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, _) = install_hook(&site);
        let hooks = hooks.replace("{ api", "{ wrong: /bin/true, api");
        let wrong = ", dns: { hook: wrong, propagation_delay: 30m }";
        site.start(&rules(&ca.section(&["*.a.test"], wrong), &hooks));
        wait_for("the order", || site.nodes[0].log().find("ordering certificate"));
        site.reload(&rules(&ca.section(&["*.a.test"], DNS), &hooks));
        site.wait_for_certificate(&ca, "www.a.test");
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn removing_dns_releases_a_waiting_order() {
    scenario(&CURL, || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        let (hooks, calls) = install_hook(&site);
        site.start(&rules(&ca.section(&["a.test"], &DNS.replace("0s", "30m")), &hooks));
        wait_for("the value is published", || calls().pop());
        site.reload(&rules(&ca.section(&["a.test"], ""), &hooks));
        site.wait_for_certificate(&ca, "a.test");
        wait_for("the cleanup", || calls().get(1).cloned());
    });
}
