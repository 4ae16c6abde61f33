//! dns-01 with BIND, whose public view the nodes reach only with the TSIG key.

use std::fs;
use std::process::Command;

use super::ca::{Ca, CaOptions};
use super::dns::{KEY, PORT, ZONE, dns_settings, txt};
use super::front::{Action, CHALLENGE};
use super::scenario;
use super::site::{GATEWAY, Site, rules, wait_for};
use crate::harness::Requirement;
use crate::harness::server::{Server, temp_dir};

const BIND: [Requirement; 2] =
    [Requirement::Tool("named", "bind9"), Requirement::Tool("kdig", "knot-dnsutils")];

fn start_servers() -> (Site, Server, Ca) {
    let (site, dir) = (Site::new(1), temp_dir());
    let config = format!(
        r#"key acme {{ algorithm hmac-sha256; secret "{KEY}"; }};
        options {{ pid-file none; session-keyfile none; recursion no; dnssec-validation no;
            notify no; listen-on port {PORT} {{ {GATEWAY}; }}; listen-on-v6 {{ none; }}; }};
        controls {{ }};
        view internal {{ match-clients {{ !key acme; 10.0.0.1; }}; }};
        view public {{ zone example.test {{
            type primary; file "zone"; update-policy {{ grant acme zonesub TXT; }}; }}; }};"#
    );
    // The delegation of `same` has the target of the wildcard that it hides.
    let aliases = "*.same 60 CNAME shared\n_acme-challenge.same 60 CNAME shared\n";
    fs::write(dir.path().join("named.conf"), config).unwrap();
    fs::write(dir.path().join("zone"), [ZONE, aliases].concat()).unwrap();
    let mut command = Command::new("named");
    command.args(["-g", "-n", "1", "-c", "named.conf"]).current_dir(dir.path());
    let bind = Server::launch(command, (GATEWAY, PORT).into(), dir);
    wait_for("the zone is loaded", || txt("_acme-challenge").pop());
    (site, bind, Ca::start(&CaOptions { dns_port: PORT, ..CaOptions::default() }))
}

#[test]
#[ignore = "needs root, Pebble and BIND"]
fn values_are_written_in_the_view_of_the_key_despite_wildcard_aliases() {
    scenario(&BIND, || {
        let (mut site, _bind, ca) = start_servers();
        let names = ["a.apps.example.test", "*.a.apps.example.test", "*.same.example.test"];
        let counts = || ["_acme-challenge.a.apps", "shared"].map(|name| txt(name).len());
        ca.front().hold(CHALLENGE);
        site.start(&rules(&ca.section(&names, &dns_settings("acme", KEY)), ""));
        wait_for("all values are published", || (counts() == [2, 1]).then_some(()));
        ca.front().forward_all();
        for name in names {
            site.wait_for_certificate(&ca, &name.replace('*', "any"));
        }
        wait_for("all values are removed", || (counts() == [0, 0]).then_some(()));
        assert_eq!(ca.counts(), [1, 3, 3]);
    });
}

#[test]
#[ignore = "release: expensive variant; needs root, Pebble and BIND"]
fn value_is_removed_with_its_name_at_a_stop_and_after_a_failure() {
    scenario(&BIND, || {
        let (mut site, _bind, ca) = start_servers();
        let config = |name| rules(&ca.section(&[name], &dns_settings("acme", KEY)), "");
        let wait_for_values = |expected: [usize; 2]| {
            let counts = || ["_acme-challenge.a", "_acme-challenge.b"].map(|name| txt(name).len());
            wait_for(&format!("{expected:?} values"), || (counts() == expected).then_some(()));
        };
        ca.front().hold(CHALLENGE);
        site.start(&config("*.a.example.test"));
        wait_for_values([1, 0]);
        site.reload(&config("*.b.example.test"));
        wait_for_values([0, 1]);
        site.nodes[0].signal(libc::SIGTERM);
        wait_for_values([0, 0]);
        site.nodes[0].relaunch();
        wait_for_values([0, 1]);
        ca.front().set_rule(|_| Action::problem(503, "serverInternal", "Down", Some(3600)));
        wait_for_values([0, 0]);
    });
}
