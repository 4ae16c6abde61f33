//! Checks `quorum.pml`, the model of the quorum protocol, with SPIN.

use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::harness::server::temp_dir;
use crate::harness::{Requirement, acquire_permit, run, try_run};

const REQUIREMENTS: [Requirement; 2] =
    [Requirement::Tool("spin", "spin"), Requirement::Tool("gcc", "gcc")];
const TIMEOUT: Duration = Duration::from_secs(600);

/// Searches all states of the model with the macros in `options`, and returns the verifier's report.
fn verify(options: &str, optimization: &str) -> String {
    let dir = temp_dir();
    fs::write(dir.path().join("quorum.pml"), include_str!("quorum.pml")).unwrap();
    let mut spin = Command::new("spin");
    run(spin.args(options.split(' ')).args(["-a", "quorum.pml"]).current_dir(&dir), TIMEOUT);
    let mut gcc = Command::new("gcc");
    run(gcc.args([optimization, "-DSAFETY", "-o", "pan", "pan.c"]).current_dir(&dir), TIMEOUT);
    // `-E` accepts the states in which the bounds allow no further step.
    let mut verifier = Command::new(dir.path().join("pan"));
    let output = try_run(verifier.args(["-E", "-w22"]).current_dir(&dir), TIMEOUT).unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
#[ignore = "release: needs SPIN"]
fn no_schedule_reverts_an_acknowledged_apply() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for bounds in ["-DROUNDS=4 -DWIPES=0", "-DROUNDS=3 -DWIPES=2"] {
        let report = verify(bounds, "-O1");
        let is_complete = !report.contains("not completed") && !report.contains("too small");
        assert!(is_complete && report.contains("errors: 0"), "{bounds}: {report}");
    }
}

#[test]
#[ignore = "release: needs SPIN"]
fn each_unsafe_rule_is_detected() {
    let Some(_permit) = acquire_permit(&REQUIREMENTS) else { return };
    for rule in ["MAJORITY_OF_RUNNING", "FORGET_ALONE", "KEEP_ID_AFTER_WIPE", "IGNORE_VOTES"] {
        let report = verify(&format!("-DROUNDS=3 -DWIPES=1 -D{rule}"), "-O0");
        assert!(report.contains("assertion violated"), "{rule}: {report}");
    }
}
