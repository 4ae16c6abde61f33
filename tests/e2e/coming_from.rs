//! Validates the third-party configurations in docs/migrating.md with their own load balancers.
//! tests/configuration.rs covers the tidegate configurations.

use std::fs;
use std::process::Command;

use crate::harness::certs::Certs;
use crate::harness::node::SOON;
use crate::harness::server::{HAPROXY, NGINX};
use crate::harness::{Need, repository, run, turn};
use crate::pages::blocks;

#[test]
#[ignore = "needs root, nginx and haproxy: run with cargo test --test e2e -- --ignored"]
fn others_accept_the_examples_of_their_own_configurations() {
    let Some(_turn) = turn(&[Need::Root, NGINX[0], HAPROXY]) else { return };
    let certs = Certs::make();
    for ending in ["crt", "key"] {
        let [made, wanted] = ["server", "site"].map(|stem| certs.path(&format!("{stem}.{ending}")));
        fs::copy(made, wanted).unwrap();
    }
    certs.bundle("site");
    let page = repository().join("docs/migrating.md");
    for (program, check) in
        [("haproxy", &["haproxy", "-c", "-f"][..]), ("nginx", &["nginx", "-t", "-c"])]
    {
        let examples = blocks(&page, program);
        assert!(!examples.is_empty(), "the page has none for {program}");
        for (line, _, text) in examples {
            println!("docs/migrating.md:{line}");
            let file = certs.path(program);
            fs::write(&file, text.replace(&format!("/etc/{program}/"), &certs.path(""))).unwrap();
            // nginx binds its ports even for a check, so it needs a private network namespace.
            run(Command::new("unshare").arg("--net").args(check).arg(&file), SOON);
        }
    }
}
