//! Restarts, changed settings, `tidegate upgrade` and `tidegate apply`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use super::ca::{Ca, CaOptions};
use super::client::Connection;
use super::front::CHALLENGE;
use super::scenario;
use super::site::{REDIRECT, Site, https, rules, served, wait_for, wait_ready};
use crate::harness::binary;

/// Kills a process group on drop, because a node's successor is not a child of the test.
pub(super) struct ProcessGroup(pub(super) u32);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // SAFETY: killpg takes no pointers.
        unsafe { libc::killpg(self.0 as libc::pid_t, libc::SIGKILL) };
    }
}

fn assert_private(path: &Path) {
    assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0, "{}", path.display());
    fs::read_dir(path)
        .into_iter()
        .flatten()
        .for_each(|entry| assert_private(&entry.unwrap().path()));
}

#[test]
#[ignore = "needs root and Pebble"]
fn single_node_serves_its_stored_certificate_after_a_restart_without_the_ca() {
    scenario(&[], || {
        let (mut site, mut ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let serial = site.wait_for_certificate(&ca, "a.test");
        // A fresh 7-day certificate expires within 14 days, but needs no warning.
        let entry = site.wait_for_entry(0, "a.test", |entry| entry["serial"] == serial);
        assert!(entry["state"] == "valid" && entry["warning"].is_null(), "{entry:#}");
        let left_s =
            entry["expires_s"].as_f64().unwrap() - entry["next_renewal_s"].as_f64().unwrap();
        assert!((left_s - 7.0 * 86_400.0 / 3.0).abs() < 60.0, "{entry:#}");

        let store = site.nodes[0].config_path().with_file_name("state/acme");
        let ca_dir = fs::read_dir(&store).unwrap().next().unwrap().unwrap().path();
        let file = ca_dir.join("certificates/a.test.json");
        wait_for("the certificate is stored", || fs::remove_file(&file).ok());
        wait_for("the deleted file is restored", || file.exists().then_some(()));

        ca.set_reachable(false);
        site.restart(0, true);
        assert_eq!(served(0, &ca, "a.test").as_ref(), Some(&serial));
        assert_private(&store);
        let log = site.nodes[0].log();
        assert!(!log.lines().any(|line| line.contains("WARN") && line.contains("expire")), "{log}");

        ca.set_reachable(true);
        site.run(0, "certificates renew a.test");
        site.wait_for_renewal(&ca, "a.test", &serial);
        assert_eq!(ca.counts(), [0, 1, 1]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn changed_directory_orders_new_certificates_and_keeps_the_old_ones() {
    scenario(&[], || {
        let mut site = Site::new(1);
        let [staging, production] = [(); 2].map(|()| Ca::start(&CaOptions::default()));
        let config = |ca: &Ca| rules(&ca.section(&["a.test"], ""), REDIRECT);
        site.start(&config(&staging));
        let serial = site.wait_for_certificate(&staging, "a.test");
        site.reload(&config(&production));
        site.wait_for_certificate(&production, "a.test");
        site.reload(&config(&staging));
        assert_eq!(site.wait_for_certificate(&staging, "a.test"), serial);
        assert_eq!([staging.counts(), production.counts()], [[1, 1, 1]; 2]);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn upgrade_keeps_certificates_and_finishes_the_order_in_flight() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(1), Ca::start(&CaOptions::default()));
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let serial = site.wait_for_certificate(&ca, "a.test");
        // The node serves and logs a certificate before it has stored it.
        let store = site.nodes[0].config_path().with_file_name("state/acme");
        wait_for("the certificate is stored", || {
            let ca_dir = fs::read_dir(&store).ok()?.next()?.ok()?.path();
            let text = fs::read(ca_dir.join("certificates/a.test.json")).ok()?;
            let file: serde_json::Value = serde_json::from_slice(&text).ok()?;
            file["record"]["certificate"].is_object().then_some(())
        });
        let mut command = Command::new(binary());
        command.process_group(0);
        let _group = ProcessGroup(site.nodes[0].relaunch_with(command));
        wait_ready(&site.nodes[0]);

        ca.front().hold(CHALLENGE);
        site.reload(&rules(&ca.section(&["a.test", "b.test"], ""), REDIRECT));
        wait_for("the second order starts", || ca.front().calls(CHALLENGE).get(1).cloned());
        site.run(0, "upgrade");
        let mut connection = Connection::open(https(0), "a.test", &ca.trust).unwrap();
        assert_eq!(connection.certificate().serial, serial);
        wait_for("the new process resumes", || ca.front().calls(CHALLENGE).get(2).cloned());
        ca.front().forward_all();
        site.wait_for_certificate(&ca, "b.test");
        assert_eq!(connection.get("/").unwrap().0, 200);
        assert_eq!(ca.counts(), [1, 2, 2]);

        // The running process must write its certificates again for the new one.
        let state = site.nodes[0].config_path().with_file_name("state");
        std::fs::rename(&state, state.with_file_name("lost")).unwrap();
        site.run(0, "upgrade");
        assert_eq!(site.wait_for_certificate(&ca, "a.test"), serial);
    });
}

#[test]
#[ignore = "needs root and Pebble"]
fn apply_orders_once_and_a_dry_run_or_rollback_orders_nothing() {
    scenario(&[], || {
        let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
        site.start_with_shared_config();
        site.write("both.yaml", &rules(&ca.section(&["a.test", "b.test"], ""), REDIRECT));
        site.write("one.yaml", &rules(&ca.section(&["a.test"], ""), REDIRECT));
        site.run(0, "apply both.yaml --dry-run");
        assert!(ca.front().calls("/").is_empty());

        // The CA validates through a node that opens its ports later than the coordinator.
        site.point_dns_at(2);
        site.run(0, "apply both.yaml");
        let serials = |site: &Site| ["a.test", "b.test"].map(|n| site.wait_for_certificate(&ca, n));
        let before = serials(&site);
        site.run(1, "apply one.yaml");
        assert_eq!(served(2, &ca, "b.test"), None);
        site.run(2, "config rollback");
        assert_eq!(serials(&site), before);
        site.restart(1, true);
        assert_eq!(serials(&site), before);
        assert_eq!(ca.counts(), [1, 2, 2]);
    });
}
