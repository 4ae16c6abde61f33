//! Runs a schedule under traffic, and checks the history after each round.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, Scope};
use std::time::Duration;

use super::check::recovery::{self, Progress};
use super::check::{self, Violation, floating_ip};
use super::features::clients::prober;
use super::history::{Key, Span};
use super::inject::with_fault;
use super::lifecycle::sample::sampler;
use super::lifecycle::webhooks;
use super::observe::observe;
use super::operator::Operator;
use super::rules::{CERTIFICATE_LIFETIME, FLOATING_IP};
use super::schedule::{ROUND, Round, Schedule};
use super::step::{Action, Fault, Operation, Step};
use super::testbed::Testbed;
use super::{clients, lifecycle, timeline};
use crate::acme::TIMEOUT;
use crate::harness::host::Host;
use crate::harness::{report, report_skipped, wait_until, wait_until_with_message};

const TICK: Duration = Duration::from_millis(250);
/// A thread that wakes this many seconds late shows that the host has stalled.
const MIN_STALL: f64 = 0.25;

/// Runs the rounds from `first_round` on, counted from 1. The calling thread must have its own
/// network and mount namespaces.
///
/// # Panics
/// If an invariant is violated. The logs and histories are then kept.
pub(super) fn run(schedule: &Schedule, first_round: usize) {
    let dir = tempfile::Builder::new().prefix("tidegate-faults-").tempdir().unwrap().keep();
    let (seed, size) = (schedule.seed, schedule.size);
    let seconds = schedule.rounds.len() as u64 * ROUND.as_secs();
    let label = format!("FAULT_SEED={seed} FAULT_NODES={size} FAULT_SECONDS={seconds}");
    report(&format!("{label}: logs are in {}", dir.display()));
    let bed = Testbed::start(schedule, &dir);
    // A validation before the floating IP is served would postpone the first certificates by minutes.
    with_fault(&bed, 0, Fault::CaOutage, || apply_first_rules(&bed));
    if !bed.machines[0].has_fake_clock() {
        report_skipped(&format!("{label}: clock faults, because the binary ignores LD_PRELOAD"));
    }
    if bed.features.is_some() {
        lifecycle::rehearse(&bed, first_round - 1);
    }
    let mut failures = thread::scope(|scope| {
        let _traffic = start_traffic(scope, &bed);
        run_rounds(&bed, schedule, first_round, &dir)
    });
    for (node, machine) in bed.machines.iter().enumerate() {
        let log = machine.log();
        let panic = log.lines().find(|line| line.contains("panicked"));
        failures.extend(panic.map(|line| format!("n{node}: {line}")));
    }
    let elapsed = bed.now();
    report(&format!("{label}: acknowledged {:?}", bed.acknowledged.lock()));
    drop(bed);
    assert!(failures.is_empty(), "{label}, logs in {}:\n{}", dir.display(), failures.join("\n"));
    report(&format!("{label}: no violation in {elapsed:.0} s"));
    fs::remove_dir_all(dir).unwrap();
}

fn apply_first_rules(bed: &Testbed) {
    let apply = || {
        thread::sleep(TICK * 4);
        Operator { bed, node: 0, round: 0 }.run(Operation::Apply).then_some(())
    };
    wait_until_with_message(TIMEOUT, apply, || format!("{:?}", bed.history.lock().notes.last()));
    let request = || clients::get(FLOATING_IP.parse().unwrap(), "/version");
    wait_until("the floating IP is served", TIMEOUT, request);
}

/// The traffic stops when the result is dropped.
fn start_traffic<'a>(scope: &'a Scope<'a, '_>, bed: &'a Testbed) -> Vec<Sender<()>> {
    let repeat = |host: &Host, pause: Duration, mut task: Box<dyn FnMut() + Send + 'a>| {
        let (host, (sender, stop)) = (host.clone(), mpsc::channel());
        scope.spawn(move || {
            host.enter();
            while stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                task();
            }
        });
        sender
    };
    let detect_stall = || {
        let (span @ Span { start, end }, ()) = bed.timed(|| thread::sleep(TICK / 5));
        if end - start > MIN_STALL {
            bed.history.lock().stalls.push(span);
        }
    };
    let mut tasks = vec![
        repeat(&Host::local(), Duration::ZERO, Box::new(detect_stall)),
        repeat(&Host::local(), TICK, Box::new(|| clients::probe_floating_ip(bed))),
    ];
    for (node, machine) in bed.machines.iter().enumerate() {
        let flow = machine.host.run_inside(clients::open_flow);
        tasks.push(repeat(&machine.host, TICK * 4, Box::new(move || observe(bed, node, &flow))));
        tasks.push(repeat(&machine.host, TICK, Box::new(clients::connection_pool(bed, node))));
        if let Some(features) = &bed.features {
            tasks.push(repeat(&machine.host, TICK * 4, Box::new(prober(bed, features, node))));
            tasks.push(repeat(&machine.host, TICK * 2, Box::new(sampler(bed, node))));
        }
    }
    tasks
}

/// Returns the violations. The run ends early if the cluster does not recover.
fn run_rounds(bed: &Testbed, schedule: &Schedule, first_round: usize, dir: &Path) -> Vec<String> {
    // A round without faults checks the test itself, and measures the baseline of the resources.
    let control = Round::default();
    let rounds = [&control].into_iter().chain(&schedule.rounds[first_round - 1..]);
    let mut failures = Vec::new();
    for (number, round) in (first_round - 1..).zip(rounds) {
        let mut violations = match round.lasting {
            Some((node, fault)) => with_fault(bed, node, fault, || run_round(bed, number, round)),
            None => run_round(bed, number, round),
        };
        let history = bed.history.lock().clone();
        violations.extend(check::round(&history));
        let mut text = timeline::render(&history, bed.started_at);
        for violation in &violations {
            text += &format!("\nVIOLATION {violation}");
            failures.push(format!("round {number}: {violation}"));
        }
        fs::write(dir.join(format!("round-{number}.txt")), format!("{text}\n")).unwrap();
        if !violations.is_empty() {
            fs::write(dir.join(format!("round-{number}.full")), format!("{history:#?}")).unwrap();
            save_sockets(bed, &dir.join(format!("round-{number}.sockets")));
            report(&format!("--- round {number} on {} nodes\n{text}", schedule.size));
        }
        if history.recovered.is_none() {
            break;
        }
        *bed.history.lock() = history.next_round(bed.now());
    }
    failures
}

/// The sockets show whether a connection slot has leaked or a connection still occupies it.
fn save_sockets(bed: &Testbed, file: &Path) {
    let list = || Command::new("ss").arg("-tnop").output().unwrap().stdout;
    let sockets = bed.machines.iter().flat_map(|machine| machine.host.run_inside(list));
    fs::write(file, sockets.collect::<Vec<u8>>()).unwrap();
}

/// Returns the reasons why the cluster has not recovered, if any.
fn run_round(bed: &Testbed, number: usize, round: &Round) -> Vec<Violation> {
    let (start, is_control) = (bed.now(), round.steps.is_empty());
    thread::scope(|scope| {
        for step in &round.steps {
            scope.spawn(move || run_step(bed, number, *step));
        }
        if let Some(features) = &bed.features {
            scope.spawn(move || {
                thread::sleep(ROUND / 4);
                features.move_instance();
            });
        }
        if is_control {
            return;
        }
        for node in 0..bed.machines.len() {
            scope.spawn(move || clients::use_quotas(bed, node, number));
            scope.spawn(move || clients::use_metered_quota(bed, node, number));
        }
    });
    bed.history.lock().healed = Some(bed.now());
    let min_length = match round.lasting {
        // Every certificate must become due during the fault.
        Some(_) => CERTIFICATE_LIFETIME as f64 * 0.75,
        // The last second is for exhausting the quotas.
        None => ROUND.as_secs_f64() - 1.0,
    };
    loop {
        thread::sleep(TICK * 2);
        // Another thread could lose a message when the history is replaced between two rounds.
        if let Some(features) = &bed.features {
            webhooks::collect(bed, features);
        }
        let history = bed.history.lock().clone();
        let is_early = !is_control && bed.now() - start < min_length;
        match recovery::progress(&history, bed.now()) {
            Progress::Overdue(violations) => return violations,
            Progress::Recovered(state) if !is_early => {
                bed.history.lock().recovered = Some((bed.now(), state));
                break;
            }
            _ => {}
        }
    }
    let keys = bed.history.lock().keys();
    thread::scope(|scope| {
        for key in keys.filter(|key| !is_control || *key != Key::Spent) {
            scope.spawn(move || clients::exhaust_quota(bed, key, number));
        }
    });
    let mut violations = Vec::new();
    if round.faults().any(|(_, fault)| matches!(fault, Fault::NoAddress(_))) {
        violations.extend(check_applies(bed, number));
    }
    if bed.features.is_some() {
        violations.extend(lifecycle::audit(bed, number));
    }
    violations
}

/// A member can be alive and ready although its peers call it at a wrong address.
fn check_applies(bed: &Testbed, round: usize) -> Vec<Violation> {
    let deadline = bed.now() + recovery::RULES_DEADLINE;
    for node in 0..bed.machines.len() {
        let operator = Operator { bed, node, round };
        while !operator.dry_run() {
            if bed.now() > deadline {
                return vec![recovery::command_fails("apply --dry-run", node)];
            }
            thread::sleep(TICK * 4);
        }
    }
    Vec::new()
}

fn run_step(bed: &Testbed, round: usize, Step { at, node, action }: Step) {
    thread::sleep(at);
    match action {
        Action::Run(operation) => {
            Operator { bed, node, round }.run(operation);
        }
        Action::Inject(fault, length) => with_fault(bed, node, fault, || {
            thread::sleep(length);
            // Ending the fault now would hide a failover that never happens.
            while floating_ip::is_failing_over(&bed.history.lock()) {
                thread::sleep(TICK);
            }
        }),
    }
}
