//! The deletion of names: by an operator, after a denial, and for lack of use.

use super::fixture::{is_stored, orders, start};
use crate::acme::site::wait_for;
use crate::acme::{CaOptions, SLOW, Site, scenario, served};

fn is_deleted(site: &Site, name: &str) -> bool {
    (0..3).all(|index| !is_stored(site, index, name) && site.entry(index, name).is_null())
}

#[test]
#[ignore = "needs root and Pebble"]
fn deletion_reaches_an_absent_node_and_the_name_can_return() {
    scenario(&[], || {
        let (mut site, ca, ask) = start(&CaOptions::default(), "");
        let first = site.wait_for_certificate(&ca, "a.shop.test");
        wait_for("the name is stored", || is_stored(&site, 2, "a.shop.test").then_some(()));
        site.nodes[2].kill();
        site.run(0, "certificates delete A.shop.test");
        site.nodes[2].relaunch();
        site.wait_for_cluster();
        wait_for("the deletion", || is_deleted(&site, "a.shop.test").then_some(()));
        ask.set_status("a.shop.test", 403);
        assert_eq!(served(2, &ca, "a.shop.test"), None);
        ask.set_status("a.shop.test", 200);
        site.wait_for_renewal(&ca, "a.shop.test", &first);
        assert_eq!(orders(&ca, "a.shop.test"), 2);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root and Pebble, and takes 35 s"]
fn denied_and_unused_names_expire_and_a_name_in_use_on_one_node_is_renewed() {
    scenario(&[SLOW], || {
        let (site, ca, ask) = start(&CaOptions { lifetime: 15, ..CaOptions::default() }, "");
        for name in ["used.shop.test", "unused.shop.test", "denied.shop.test"] {
            site.wait_for_certificate(&ca, name);
        }
        ask.set_status("denied.shop.test", 404);
        site.wait_for_entry(0, "denied.shop.test", |entry| entry["on_demand"]["denied"] == true);
        // A listing would spread the last use, which the renewal must find out itself.
        wait_for("the unused name expires", || {
            served(1, &ca, "used.shop.test");
            assert!(is_stored(&site, 1, "used.shop.test"));
            (!is_stored(&site, 0, "unused.shop.test")).then_some(())
        });
        for name in ["unused.shop.test", "denied.shop.test"] {
            wait_for("the deletion", || is_deleted(&site, name).then_some(()));
        }
        assert_eq!(orders(&ca, "denied.shop.test"), 1);
        site.wait_for_certificate(&ca, "used.shop.test");
    });
}
