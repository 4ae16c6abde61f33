use std::fs;
use std::path::Path;

use tidegate_test_support::wait::block_until;

use super::*;

/// Creates a hook that runs `script` in `dir`.
fn plan(dir: &Path, address: &str, script: &str) -> FloatingIpPlan {
    let (source, program) = (dir.join("source"), dir.join(format!("hook {address};")));
    fs::write(&source, format!("#!/bin/sh\ncd '{}'\n{script}\n", dir.display())).unwrap();
    // A file that this process has open for writing cannot be executed while another test forks.
    assert!(Command::new("install").args([&source, &program]).status().unwrap().success());
    let (address, on_change) = (address.parse().unwrap(), Some(program));
    FloatingIpPlan {
        address,
        group: None,
        interface: None,
        nodes: Vec::new(),
        preempt: false,
        on_change,
    }
}

fn start(timeout: Duration) -> Arc<Hooks> {
    let hooks = Hooks::new("n 1; $HOME".into(), EventSink::default(), Arc::default(), timeout);
    hooks.start().unwrap();
    hooks
}

#[test]
fn hooks_run_one_at_a_time_with_literal_arguments_and_skip_outdated_calls() {
    let (dir, hooks) = (tempfile::tempdir().unwrap(), start(HOOK_TIMEOUT));
    let script = "mkdir lock || exit 1; printf '[%s]' \"$@\" >>log; sleep 0.1; rmdir lock";
    let [first, second] = ["10.0.0.1", "fd00::2"].map(|address| plan(dir.path(), address, script));
    hooks.set_paused(true);
    hooks.run(&first, Action::Acquire, "eth0");
    hooks.run(&second, Action::Acquire, "eth0");
    hooks.run(&first, Action::Release, "eth0");
    hooks.set_paused(false);
    block_until("the hooks have ended", || hooks.is_idle());
    assert_eq!(
        fs::read_to_string(dir.path().join("log")).unwrap(),
        "[acquire][fd00::2][eth0][n 1; $HOME][release][10.0.0.1][eth0][n 1; $HOME]"
    );
    hooks.stop();
}

#[test]
fn slow_hook_is_killed_and_only_acquire_is_retried() {
    let (dir, hooks) = (tempfile::tempdir().unwrap(), start(Duration::from_millis(50)));
    let plan = plan(dir.path(), "10.0.0.1", "sleep 600");
    hooks.run(&plan, Action::Acquire, "eth0");
    block_until("a hook has failed", || hooks.results(plan.address).failures > 0);
    let error = hooks.results(plan.address).error.unwrap();
    assert!(error.ends_with("acquire` was killed after 50ms"), "{error}");
    assert!(hooks.is_pending(plan.address));
    hooks.run(&plan, Action::Release, "eth0");
    block_until("the hooks have ended", || hooks.is_idle());
    assert!(hooks.results(plan.address).error.unwrap().contains("release`"));
    hooks.stop();
}

#[test]
fn only_a_holder_that_never_got_the_route_is_demoted() {
    let (mut now, mut results) = (time::now(), HookResults::default());
    results.start_tenure();
    let demotions = [true, true, true, false, true, true, true].map(|has_failed| {
        now += RETRY_DELAY;
        results.record_acquire(now, has_failed);
        results.is_demoted(now)
    });
    assert_eq!(demotions, [false, false, true, false, false, false, false]);
}

#[test]
fn frequent_failures_neither_hasten_nor_prevent_a_demotion() {
    let (started, mut results) = (time::now(), HookResults::default());
    results.start_tenure();
    let demoted_after = (0..1000).map(|call| Duration::from_millis(40 * call)).find(|elapsed| {
        results.record_acquire(started + *elapsed, true);
        results.is_demoted(started + *elapsed)
    });
    assert_eq!(demoted_after, Some(Duration::from_secs(10)));
}
