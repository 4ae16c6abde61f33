//! Each refresh token is used once, and a sign-out holds on every node.

use std::net::TcpStream;
use std::process::Command;
use std::thread;

use tidegate_test_support::oidc::Browser;

use super::{Site, TIMEOUT, URL, pid};
use crate::harness::{acquire_permit, signal, wait_until};
use crate::upgrade::stop_together;

/// Signs out with a copy of `browser`, which keeps its cookie.
fn sign_out(browser: &Browser) {
    let url = format!("{URL}.tidegate/oidc/sign-out");
    let response = browser.clone().send("POST", &url, &["Sec-Fetch-Site: same-origin"]);
    assert_eq!(response.status, 303);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn parallel_requests_to_all_nodes_share_one_refresh() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let site = &Site::start(3);
    let browsers = [1; 4].map(|seconds| site.sign_in(seconds));
    thread::scope(|scope| {
        for browser in &browsers {
            for node in [0, 1, 2, 0, 1, 2] {
                scope.spawn(move || {
                    let renewed = site.wait_for_refresh(browser, node);
                    assert_eq!(site.statuses(&renewed), [200; 3]);
                });
            }
        }
    });
    site.assert_refreshes(4);
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn lost_cookie_and_sign_out_persist_across_upgrades_and_restarts() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    for size in [1, 3] {
        let mut site = Site::start(size);
        let (browser, signed_out) = (site.sign_in(1), site.sign_in(3600));
        sign_out(&signed_out);
        // The browser never receives a new cookie, so it keeps sending the used token.
        let check = |site: &Site| {
            for node in 0..size {
                site.wait_for_refresh(&browser, node);
                site.wait_for_rejection(&signed_out, node);
            }
            site.assert_refreshes(1);
        };
        check(&site);
        site.upgrade_all();
        check(&site);
        site.restart_all();
        check(&site);
        if size > 1 {
            site.nodes[0].crash_and_restart();
            site.wait_ready();
            check(&site);
        }
        for token in site.provider.issued_tokens() {
            assert!(site.nodes.iter().all(|node| !node.log().contains(&token)));
        }
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn node_that_was_away_learns_of_refreshes_and_sign_outs() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let mut site = Site::start(3);
    let (early, late, signed_out) = (site.sign_in(1), site.sign_in(1), site.sign_in(3600));
    let frozen = pid(&site.nodes[2]);
    signal(frozen, libc::SIGSTOP);
    site.wait_for_refresh(&early, 0);
    signal(frozen, libc::SIGCONT);
    site.wait_ready();
    site.wait_for_refresh(&early, 2);

    stop_together(&site.nodes[2..], pid);
    site.wait_for_refresh(&late, 1);
    sign_out(&signed_out);
    site.nodes[2].spawn(Command::new);
    wait_until("the listener is bound", TIMEOUT, || TcpStream::connect(site.web[2]).ok());
    assert_eq!(site.fetch(&signed_out, 2).0, 401);
    site.wait_ready();
    site.wait_for_refresh(&late, 2);
    site.assert_refreshes(2);
}
