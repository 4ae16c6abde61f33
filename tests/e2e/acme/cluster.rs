//! Three nodes that share one account and one certificate per name.

use super::ca::{Ca, CaOptions};
use super::front::{CERTIFICATE, CHALLENGE, FINALIZE};
use super::site::{REDIRECT, Site, TIMEOUT, https, ip, rules, served, wait_for};
use super::{SLOW, scenario};
use crate::protocols::http3::verified_status;

/// Kills the node whose request to `endpoint` is being held, and points the DNS at another node.
/// Returns the indexes of the other nodes.
pub(super) fn kill_ordering_node(site: &mut Site, ca: &Ca, endpoint: &str) -> Vec<usize> {
    let call = wait_for("the order reaches the held step", || ca.front().calls(endpoint).pop());
    let (killed, survivors): (Vec<_>, Vec<_>) = (0..3).partition(|index| ip(*index) == call.client);
    site.nodes[killed[0]].kill();
    site.point_dns_at(survivors[0]);
    survivors
}

fn numbered_names(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("n{number}.test")).collect()
}

/// The CA connects only to the first node, whichever node orders.
fn each_name_is_ordered_once(challenge: &str) {
    let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
    let names = numbered_names(10);
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let config = rules(&ca.section(&names, &format!(", challenges: [{challenge}]")), REDIRECT);
    site.start(&config.replace("name: site,", "name: site, http3: true,"));
    for name in &names {
        site.wait_for_certificate(&ca, name);
    }
    for (index, name) in names[..3].iter().enumerate() {
        let status = verified_status(https(index), name, &ca.trust, TIMEOUT);
        assert_eq!(status, Some(200), "{name} over HTTP/3");
    }
    assert_eq!(ca.counts(), [1, 10, 10]);
    assert!(ca.front().accepted(CHALLENGE).iter().any(|call| call.client != ip(0)));
}

#[test]
#[ignore = "needs root and Pebble"]
fn any_node_responds_to_http_01_and_each_name_is_ordered_once() {
    scenario(&[], || each_name_is_ordered_once("http-01"));
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn any_node_responds_to_tls_alpn_01_and_each_name_is_ordered_once() {
    scenario(&[], || each_name_is_ordered_once("tls-alpn-01"));
}

fn successor_finishes_the_order(step: &'static str) {
    let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
    ca.front().hold(step);
    site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
    let survivors = kill_ordering_node(&mut site, &ca, step);
    wait_for("a successor repeats the step", || ca.front().calls(step).get(1).cloned());
    ca.front().forward_all();
    let serial = |index: &usize| wait_for("the certificate", || served(*index, &ca, "a.test"));
    let serials: Vec<_> = survivors.iter().map(serial).collect();
    assert_eq!(serials[0], serials[1]);

    let killed = 3 - survivors[0] - survivors[1];
    site.nodes[killed].relaunch();
    assert_eq!(site.wait_for_certificate(&ca, "a.test"), serials[0]);
    assert_eq!(ca.counts(), [1, 1, 1]);
}

#[test]
#[ignore = "needs root and Pebble"]
fn successor_finishes_a_pending_order() {
    scenario(&[], || successor_finishes_the_order(CHALLENGE));
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn successor_finalizes_a_ready_order() {
    scenario(&[], || successor_finishes_the_order(FINALIZE));
}

#[test]
#[ignore = "release: needs root and Pebble"]
fn successor_downloads_the_certificate_of_a_valid_order() {
    scenario(&[], || successor_finishes_the_order(CERTIFICATE));
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn rolling_restart_orders_nothing_even_with_empty_disks() {
    scenario(&[SLOW], || {
        let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
        let names = numbered_names(6);
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        site.start(&rules(&ca.section(&names, ""), REDIRECT));
        let serials = |site: &Site| -> Vec<_> {
            names.iter().map(|name| site.wait_for_certificate(&ca, name)).collect()
        };
        let before = serials(&site);
        for keeps_state in [true, false] {
            for index in 0..3 {
                site.restart(index, keeps_state);
                if keeps_state {
                    assert_eq!(served(index, &ca, names[0]).as_ref(), Some(&before[0]));
                }
                site.wait_for_cluster();
                assert_eq!(serials(&site), before);
            }
        }
        // The account has also survived the loss of every original disk.
        site.run(0, "certificates renew n0.test");
        site.wait_for_renewal(&ca, "n0.test", &before[0]);
        assert_eq!(ca.counts(), [1, 7, 7]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble"]
fn partition_costs_one_certificate_per_side_and_converges() {
    scenario(&[SLOW], || {
        let mut site = Site::new(3);
        // With a valid authorization, both sides can order although the CA reaches only one.
        let ca = Ca::start(&CaOptions { reuses_authorizations: true, ..CaOptions::default() });
        site.start(&rules(&ca.section(&["a.test"], ""), REDIRECT));
        let first = site.wait_for_certificate(&ca, "a.test");

        site.set_connected(2, false);
        let sides: [&[&str]; 3] = [&["lb1", "lb2"], &["lb1", "lb2"], &["lb3"]];
        for (index, side) in sides.into_iter().enumerate() {
            wait_for("the partition is detected", || {
                site.nodes[index].sees_alive(side).then_some(())
            });
            assert_eq!(served(index, &ca, "a.test").as_ref(), Some(&first));
        }
        site.run(0, "certificates renew a.test");
        site.run(2, "certificates renew a.test");
        let renewed = [0, 1, 2].map(|index| {
            wait_for("the side renews", || served(index, &ca, "a.test").filter(|s| *s != first))
        });
        assert!(renewed[0] == renewed[1] && renewed[0] != renewed[2], "{renewed:?}");

        site.set_connected(2, true);
        site.wait_for_cluster();
        assert!(renewed.contains(&site.wait_for_certificate(&ca, "a.test")));
        assert_eq!(ca.counts(), [1, 3, 3]);
        assert_eq!(ca.front().calls(CHALLENGE).len(), 1);
    });
}
