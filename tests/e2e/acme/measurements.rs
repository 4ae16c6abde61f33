//! The measurements of `cargo bench --bench acme`.

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustls::ClientConfig;

use super::ca::{Ca, CaOptions};
use super::client::{Connection, trusting};
use super::front::{CERTIFICATE, FINALIZE};
use super::site::{REDIRECT, Site, TIMEOUT, https, ip, rules, served};
use crate::harness::{report, wait_until};

const RENEWALS: usize = 10;
const RUNS: usize = 5;
const HANDSHAKE_TIME: Duration = Duration::from_millis(300);

/// Prints all measurements for `NAMES` names, or else for `default_count`.
pub(crate) fn run(default_count: usize) {
    let count = std::env::var("NAMES")
        .map_or(default_count, |count| count.parse().expect("NAMES is a number"));
    let names: Vec<String> = (0..count).map(|number| format!("n{number}.bench.test")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let (mut site, ca) = (Site::new(3), Ca::start(&CaOptions::default()));
    // The rule on port 8443 serves one P-256 certificate from a file, for comparison.
    let file = rcgen::generate_simple_self_signed(["*.bench.test".to_owned()]).unwrap();
    let bundle = site.write("file.pem", &(file.cert.pem() + &file.signing_key.serialize_pem()));
    let file_rule = rules(&format!("cert: {bundle:?}"), "").replace("rules:\n", REDIRECT);
    let file_rule = file_rule.replace("site", "file").replace(":443", ":8443");
    let started = Instant::now();
    site.start(&rules(&ca.section(&names, ""), &file_rule));
    issuance(&site, &ca, &names, started);
    distribution(&site, &ca, &names);
    startup(&mut site, &ca, &names);
    handshakes(&site, [&ca.trust, &trusting(&file.cert.pem())], &names);
}

fn issuance(site: &Site, ca: &Ca, names: &[&str], started: Instant) {
    wait_until("all names are issued", TIMEOUT * 12, || {
        sleep(Duration::from_millis(200));
        (ca.front().accepted(CERTIFICATE).len() >= names.len()).then_some(())
    });
    let elapsed = started.elapsed();
    for name in names {
        site.wait_for_certificate(ca, name);
    }
    let [accounts, orders, certificates] = ca.counts();
    report(&format!(
        "{} names on 3 nodes: {accounts} account(s), {orders} orders and {certificates} \
         certificates ({:.3} per name) in {elapsed:.1?}",
        names.len(),
        certificates as f64 / names.len() as f64
    ));
}

/// Measures from the CA's response to the finalization until the last node serves the certificate.
fn distribution(site: &Site, ca: &Ca, names: &[&str]) {
    let delays = names.iter().take(RENEWALS).map(|name| {
        let old = served(0, ca, name).unwrap();
        site.run(0, &format!("certificates renew {name}"));
        for index in 0..3 {
            wait_until("the renewal", TIMEOUT, || {
                served(index, ca, name).filter(|new| *new != old)
            });
        }
        let (_, issued) = ca.front().accepted(FINALIZE).pop().unwrap().response.unwrap();
        issued.elapsed().as_secs_f64() * 1000.0
    });
    report(&format!("from issuance until every node serves it: {} ms", summary(delays, 0)));
}

/// Measures from the start of the process until it serves the last name, without any peer.
fn startup(site: &mut Site, ca: &Ca, names: &[&str]) {
    site.nodes.iter_mut().for_each(|node| node.kill());
    let times = (0..RUNS).map(|_| {
        site.nodes[0].kill();
        let started = Instant::now();
        site.nodes[0].relaunch();
        wait_until("the node serves", TIMEOUT, || served(0, ca, names[names.len() - 1]));
        started.elapsed().as_secs_f64() * 1000.0
    });
    report(&format!("startup with {} stored certificates: {} ms", names.len(), summary(times, 0)));
}

/// Compares full handshakes per second of the node's CPU time. The client's time is excluded,
/// because it verifies a longer chain for ACME names.
fn handshakes(site: &Site, trust: [&Arc<ClientConfig>; 2], names: &[&str]) {
    let mut names = names.iter().cycle();
    let mut rate = |address: SocketAddr, trust: &Arc<ClientConfig>| {
        let (started, cpu_before, mut count) = (Instant::now(), site.nodes[0].cpu_time(), 0);
        while started.elapsed() < HANDSHAKE_TIME {
            Connection::open(address, names.next().unwrap(), trust).unwrap();
            count += 1;
        }
        f64::from(count) / (site.nodes[0].cpu_time() - cpu_before).as_secs_f64()
    };
    let rates: Vec<_> = (0..RUNS)
        .map(|_| (rate(https(0), trust[0]), rate((ip(0), 8443).into(), trust[1])))
        .collect();
    report(&format!(
        "handshakes per CPU second, ACME names: {}",
        summary(rates.iter().map(|r| r.0), 0)
    ));
    report(&format!(
        "handshakes per CPU second, one file: {}",
        summary(rates.iter().map(|r| r.1), 0)
    ));
    report(&format!("ratio: {}", summary(rates.iter().map(|(acme, file)| acme / file), 2)));
}

/// Formats the median and the range.
fn summary(values: impl Iterator<Item = f64>, decimals: usize) -> String {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let (min, median, max) = (values[0], values[values.len() / 2], values[values.len() - 1]);
    format!("{median:.decimals$} ({min:.decimals$} to {max:.decimals$})")
}
