//! Prints the duration of applies. The sizes come from the environment, and the defaults are small
//! enough for every test run. No duration is asserted.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::site::{Member, REQUIREMENTS, Site, rules};
use crate::harness::load::Load;
use crate::harness::{acquire_permit, report};

fn size_from_env(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |size| size.parse().unwrap())
}

/// Applies `file` to all nodes, and describes the durations.
fn timed_apply(node: &Member, file: &str) -> String {
    let started = Instant::now();
    let output = node.run(&format!("apply {file} --json")).expect(true, &[]);
    let total = started.elapsed().as_millis() as u64;
    let report: Value = serde_json::from_str(output.lines().next().unwrap()).unwrap();
    assert!(report["nodes"].as_array().unwrap().iter().all(|node| node["result"] == "applied"));
    let probation = report["timings"]["probation_ms"].as_u64().unwrap();
    format!("{} ms for the command without probation, {}", total - probation, report["timings"])
}

#[test]
#[ignore = "release: needs root"]
fn apply_under_load() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let size = size_from_env("APPLY_NODES", 2);
    let site = Site::start(size);
    timed_apply(&site.nodes[0], "blue.yaml");
    let targets: Vec<_> =
        site.nodes.iter().map(|n| (n.host(), ([127, 0, 0, 1], 8080).into())).collect();
    // The default run lasts only about 2 s, and needs enough requests even if a client stalls.
    let interval = Duration::from_millis(if size <= 2 { 20 } else { 200 });
    let (started, load) = (Instant::now(), Load::start(&targets, 1, interval));
    for file in ["green.yaml", "blue.yaml"].iter().cycle().take(size_from_env("APPLY_ROUNDS", 1)) {
        report(&format!("{size} nodes: {}", timed_apply(&site.nodes[0], file)));
    }
    let records = load.stop();
    records.assert_no_failures(started, size);
    report(&format!("{} requests, none failed", records.len()));
}

#[test]
#[ignore = "release: needs root"]
fn bundle_with_many_certificates() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    let count = size_from_env("APPLY_CERTIFICATES", 50);
    let site = Site::start(3);
    let mut tls = "    tls:\n      certificates:\n".to_owned();
    for index in 0..count {
        let issued = rcgen::generate_simple_self_signed([format!("site{index}.example")]).unwrap();
        site.write(&format!("{index}.crt"), &issued.cert.pem());
        site.write(&format!("{index}.key"), &issued.signing_key.serialize_pem());
        writeln!(tls, "        - {{ cert: {index}.crt, key: {index}.key }}").unwrap();
    }
    site.write("many.yaml", &rules(81, &tls));
    report(&format!("{count} certificates: {}", timed_apply(&site.nodes[0], "many.yaml")));
    assert_eq!(site.nodes[2].status()["certificates"].as_array().unwrap().len(), count);
}
