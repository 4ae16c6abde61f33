//! Request coalescing and purges on three nodes.

mod testbed;

use testbed::{HOST, PurgeOutcome, TIMEOUT, Testbed, body};

use crate::harness::{acquire_permit, report, wait_until};

const ALL_NODES: [usize; 3] = [0, 1, 2];
/// The node that a test kills or freezes, and the other nodes.
const VICTIM: usize = 2;
const SURVIVORS: [usize; 2] = [0, 1];
const CONFIRMED: PurgeOutcome = PurgeOutcome { exit_code: Some(0), unconfirmed: Vec::new() };

/// A node goes to the origin itself if the owner does not accept its fetch within 250 ms, which can
/// happen on a busy host. Such a round must account for its extra requests, and is repeated.
#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn concurrent_clients_on_all_nodes_cause_one_origin_request() {
    const CLIENTS: usize = 90;
    let Some(_permit) = acquire_permit(&[]) else { return };
    let testbed = Testbed::start();
    let fallbacks = || {
        ["failed", "declined", "skipped"]
            .map(|result| testbed.peer_fetches(&ALL_NODES, result))
            .into_iter()
            .sum::<usize>()
    };
    wait_until("a round has exactly one origin request", TIMEOUT, || {
        let (path, fallbacks_before) = (testbed.new_path(), fallbacks());
        testbed.origin.hold();
        let requests: Vec<_> = (0..CLIENTS).map(|index| testbed.send(index % 3, &path)).collect();
        wait_until("all clients are waiting for the origin", TIMEOUT, || {
            let connections = testbed.metric_sum(&ALL_NODES, "tidegate_live_connections", &[]);
            (connections >= CLIENTS && testbed.origin.request_count(&path) > 0).then_some(())
        });
        testbed.origin.release();
        for request in requests {
            request.response().assert(200, &[], &body(&path, 0));
        }
        let (count, fallbacks) =
            (testbed.origin.request_count(&path), fallbacks() - fallbacks_before);
        assert!(count <= 1 + fallbacks, "{count} origin requests, {fallbacks} fallbacks");
        if count > 1 {
            testbed.wait_for_owners();
        }
        (count == 1).then_some(())
    });
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn killed_owner_fails_no_request_on_other_nodes() {
    check_loss_of_owner(libc::SIGKILL);
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn frozen_owner_fails_no_request_on_other_nodes() {
    check_loss_of_owner(libc::SIGSTOP);
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn frozen_lease_holder_blocks_no_request_on_other_nodes() {
    let Some(_permit) = acquire_permit(&[]) else { return };
    let testbed = Testbed::start();
    testbed.origin.hold();
    let ((path, _request), _) = wait_until("the node holds a lease", TIMEOUT, || {
        let (path, before) = (testbed.new_path(), testbed.peer_fetches(&[VICTIM], "ok"));
        let request = testbed.send(VICTIM, &path);
        wait_until("the origin has the request", TIMEOUT, || {
            (testbed.origin.request_count(&path) > 0).then_some(())
        });
        (testbed.peer_fetches(&[VICTIM], "ok") > before).then_some((path, request))
    });
    let waiters = SURVIVORS.map(|node| testbed.send(node, &path));
    testbed.nodes[VICTIM].signal(libc::SIGSTOP);
    testbed.origin.release();
    for waiter in waiters {
        waiter.response().assert(200, &[], &body(&path, 0));
    }
}

#[test]
#[ignore = "starts processes: run with cargo test --test e2e -- --ignored"]
fn purge_is_effective_on_all_nodes_when_it_returns() {
    const PATHS: [&str; 5] = ["/a/red", "/a/red?page=2", "/a/blue", "/b/blue", "/b/green"];
    let Some(_permit) = acquire_permit(&[]) else { return };
    let testbed = Testbed::start();
    for path in PATHS {
        store_on_all_nodes(&testbed, path, 0);
    }
    let (url, prefix) = (format!("http://{HOST}/a/red"), format!("http://{HOST}/a/"));
    // Step N raises the origin's version to N. Only the purged paths may show that version.
    let steps: [(&[&str], [u32; 5]); 4] = [
        (&[&url], [1, 0, 0, 0, 0]),
        (&["--prefix", &prefix], [2, 2, 2, 0, 0]),
        (&["--tag", "blue"], [2, 2, 3, 3, 0]),
        (&["--all"], [4, 4, 4, 4, 4]),
    ];
    for (step, (arguments, versions)) in (1..).zip(steps) {
        testbed.origin.set_version(step);
        purge_until(&testbed, step as usize % 3, arguments, &CONFIRMED);
        for (path, version) in PATHS.into_iter().zip(versions) {
            for node in ALL_NODES {
                let is_stored = testbed.is_stored(node, path);
                assert_eq!(is_stored, version < step, "{path} on node {node} after {arguments:?}");
            }
        }
        for (path, version) in PATHS.into_iter().zip(versions) {
            store_on_all_nodes(&testbed, path, version);
        }
    }
}

#[test]
#[ignore = "release: expensive variant; starts processes"]
fn frozen_node_is_unconfirmed_and_applies_the_purge_when_it_resumes() {
    const PATH: &str = "/news";
    let Some(_permit) = acquire_permit(&[]) else { return };
    let testbed = Testbed::start();
    store_on_all_nodes(&testbed, PATH, 0);
    testbed.origin.set_version(1);
    let (victim, new_body) = (&testbed.nodes[VICTIM], body(PATH, 1));

    victim.signal(libc::SIGSTOP);
    let expected = PurgeOutcome { exit_code: Some(1), unconfirmed: vec![victim.name.clone()] };
    purge_until(&testbed, SURVIVORS[0], &[&format!("http://{HOST}{PATH}")], &expected);
    for node in SURVIVORS {
        testbed.get(node, PATH).assert(200, &[], &new_body);
    }

    victim.signal(libc::SIGCONT);
    let ((), elapsed) = wait_until("the resumed node serves the new content", TIMEOUT, || {
        let response = testbed.get(VICTIM, PATH);
        assert_eq!(response.status, 200, "{}", response.head);
        (response.body == new_body).then_some(())
    });
    report(&format!("a resumed node stopped serving purged content after {elapsed:.1?}"));
    for node in ALL_NODES {
        testbed.get(node, PATH).assert(200, &[], &new_body);
    }
}

/// Repeats a purge until it has the `expected` outcome. On a busy host, a running node can miss the
/// time that it has to confirm.
#[track_caller]
fn purge_until(testbed: &Testbed, node: usize, arguments: &[&str], expected: &PurgeOutcome) {
    wait_until(&format!("purge {arguments:?} ends with {expected:?}"), TIMEOUT, || {
        (testbed.purge(node, arguments) == *expected).then_some(())
    });
}

/// Sends `signal` to a node while the other nodes are fetching through it.
fn check_loss_of_owner(signal: i32) {
    // The chance that the node owns none of these URLs is below 1 in 100 million.
    const URLS: usize = 48;
    let Some(_permit) = acquire_permit(&[]) else { return };
    let testbed = Testbed::start();
    let failed_before = testbed.peer_fetches(&SURVIVORS, "failed");
    let paths: Vec<String> = (0..URLS).map(|_| testbed.new_path()).collect();
    let send_all = |paths: &[String]| -> Vec<_> {
        let pairs = paths.iter().flat_map(|path| SURVIVORS.map(|node| (node, path)));
        pairs.map(|(node, path)| (path.clone(), testbed.send(node, path))).collect()
    };
    testbed.origin.hold();
    let mut requests = send_all(&paths);
    wait_until("the origin has a request for every URL", TIMEOUT, || {
        paths.iter().all(|path| testbed.origin.request_count(path) > 0).then_some(())
    });

    testbed.nodes[VICTIM].signal(signal);
    // These requests arrive before the other nodes can know that the owner is gone.
    requests.extend(send_all(&Vec::from_iter((0..URLS / 2).map(|_| testbed.new_path()))));
    wait_until("a fetch through the lost node fails", TIMEOUT, || {
        (testbed.peer_fetches(&SURVIVORS, "failed") > failed_before).then_some(())
    });
    testbed.origin.release();
    for (path, request) in requests {
        request.response().assert(200, &[], &body(&path, 0));
    }
}

/// Asserts that every node serves this `version` of `path`, and waits until each has stored it.
#[track_caller]
fn store_on_all_nodes(testbed: &Testbed, path: &str, version: u32) {
    for node in ALL_NODES {
        testbed.get(node, path).assert(200, &[], &body(path, version));
        wait_until("the response is stored", TIMEOUT, || {
            testbed.is_stored(node, path).then_some(())
        });
    }
}
