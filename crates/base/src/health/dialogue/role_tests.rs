use super::tests::{feed, mysql, mysql_error, mysql_packet, redis};
use super::*;
use crate::health::RoleReport::{BusyDonor, Serving, Stopped};
use crate::health::ServerRole::*;

fn report(kind: &CheckKind, responses: &[&[u8]]) -> Option<RoleReport> {
    let mut dialogue = role_dialogue(kind, Some(&Password::new("secret"))).unwrap();
    let finding = feed(&mut *dialogue, responses).1.expect("the check has a result");
    let report = dialogue.role_report();
    assert_eq!(
        matches!(finding, Finding::Up(_)),
        matches!(report, Some(Serving(_) | BusyDonor { .. }))
    );
    report
}

fn mysql_packets(payloads: &[&[u8]]) -> Vec<u8> {
    payloads.iter().flat_map(|payload| mysql_packet(1, payload)).collect()
}

/// A result set with one row per line of `rows`.
fn result_set(rows: &str) -> Vec<u8> {
    const EOF: &[u8] = b"\xfe\0\0\x02\0";
    let mut payloads: Vec<&[u8]> = vec![b"\x01", b"\x03def", EOF];
    payloads.extend(rows.lines().map(str::as_bytes));
    payloads.push(EOF);
    mysql_packets(&payloads)
}

/// The report of a MySQL server that responds to the role queries with `results`.
fn mysql_report(results: &[Vec<u8>]) -> Option<RoleReport> {
    report(&mysql(), &[&mysql_packets(&[b"\x0a8.4.0\0", b"\0", b"\0"]), &results.concat()])
}

#[test]
fn redis_role_depends_on_the_replication_links() {
    for (info, expected) in [
        ("role:master\r\nslave0:ip=::1,port=1,state=online,lag=0", Some(ReplicatedPrimary)),
        ("role:master\r\nslave0:ip=::1,port=1,state=wait_bgsave,lag=0", Some(Primary)),
        ("role:slave\r\nmaster_link_status:up\r\nslave0:state=online", Some(Replica)),
        ("role:slave\r\nmaster_link_status:down", Some(StaleReplica)),
        ("role:slave\r\nmaster_link_down_since_seconds:-1", Some(Reserved)),
        ("", None),
    ] {
        let replies = format!("+OK\r\n+PONG\r\n${}\r\n{info}\r\n", info.len());
        let actual = report(&redis(Some("secret")), &[replies.as_bytes()]);
        assert_eq!(actual, expected.map(Serving), "{info}");
    }
    assert_eq!(report(&redis(None), &[b"-LOADING\r\n"]), None);
    assert_eq!(report(&redis(None), &[b"+PONG\r\n-NOPERM\r\n"]), None);
}

#[test]
fn mysql_role_depends_on_read_only_and_the_galera_state() {
    let login =
        mysql_packets(&[b"\x0a8.4.0\0", b"\xfecaching_sha2_password\0n", b"\x01\x03", b"\0"]);
    for (galera, read_only, expected) in [
        ("", "\x010", Some(Serving(Primary))),
        ("", "\x03OFF", Some(Serving(Primary))),
        ("", "\x011", Some(Serving(Replica))),
        ("", "\x010\x010", Some(Serving(Primary))),
        ("", "\x010\x011", Some(Serving(Replica))),
        ("\x11wsrep_local_state\x014", "\x010", Some(Serving(Synced))),
        ("\x11wsrep_local_state\x014", "\x02ON", Some(Serving(Replica))),
        ("\x11wsrep_local_state\x012", "\x010\x010\x05rsync", Some(Serving(BlockedDonor))),
        ("\x11wsrep_local_state\x012", "\x011\x010\x05rsync", Some(Serving(StaleReplica))),
        ("\x11wsrep_local_state\x013", "\x010", Some(Serving(Donor))),
        ("\x11wsrep_local_state\x011", "\x010", Some(Stopped)),
        ("\x11truncated", "\x010", None),
        ("", "", None),
    ] {
        let results = [mysql_packet(1, &[0]), result_set(galera), result_set(read_only)].concat();
        assert_eq!(report(&mysql(), &[&login, &results]), expected, "{galera:?} {read_only:?}");
    }
    assert_eq!(report(&mysql(), &[&login, &mysql_error(1, 1047, "WSREP")]), Some(Stopped));
    assert_eq!(report(&mysql(), &[&login, &mysql_error(1, 1317, "interrupted")]), None);
}

#[test]
fn mysql_server_without_innodb_is_queried_for_read_only_alone() {
    let unknown = || mysql_error(1, 1193, "Unknown system variable");
    let primary = mysql_report(&[result_set(""), unknown(), result_set("\x010")]);
    assert_eq!(primary, Some(Serving(Primary)));
    assert_eq!(mysql_report(&[result_set(""), unknown(), unknown()]), None);
}

#[test]
fn galera_donor_reports_its_read_lock_or_its_unfinished_work() {
    let (desynced, mariabackup) = ("\x010\x011\x05rsync", "\x010\x010\x0bmariabackup");
    let busy = BusyDonor { last_committed: 7 };
    for (case, variables, [threads, desyncs, queue], expected) in [
        ("idle transfer", mariabackup, [1, 1, 0], Serving(Donor)),
        ("running statement", mariabackup, [2, 1, 0], busy),
        ("dump without a lock", desynced, [2, 1, 0], Serving(Donor)),
        ("waiting transaction of a peer", desynced, [1, 1, 3], busy),
        ("lock beside wsrep_desync", desynced, [1, 2, 0], Serving(BlockedDonor)),
    ] {
        let activity = format!(
            "\x0fThreads_running\x01{threads}\n\x12wsrep_desync_count\x01{desyncs}\n\
             \x14wsrep_last_committed\x017\n\x16wsrep_local_recv_queue\x01{queue}"
        );
        let results = ["\x11wsrep_local_state\x012", variables, &activity].map(result_set);
        assert_eq!(mysql_report(&results), Some(expected), "{case}");
    }
}

#[test]
fn patroni_primary_needs_the_lock_and_a_promoted_server() {
    for (status, state, role, noloadbalance, expected) in [
        (200, "running", "primary", true, Some(Serving(LockHolder))),
        (200, "running", "master", false, Some(Serving(LockHolder))),
        (503, "running", "primary", false, Some(Serving(Reserved))),
        (200, "running", "replica", false, Some(Serving(Replica))),
        (503, "running", "replica", true, Some(Serving(Reserved))),
        (200, "stopping", "primary", false, Some(Stopped)),
        (200, "unknown", "primary", false, None),
        (404, "running", "primary", false, None),
    ] {
        let tags = serde_json::json!({ "noloadbalance": noloadbalance });
        let body = serde_json::json!({ "state": state, "role": role, "tags": tags }).to_string();
        let actual = read_patroni_status(status, body.as_bytes()).ok().map(|(report, _)| report);
        assert_eq!(actual, expected, "{status} {body}");
    }
    assert!(read_patroni_status(200, b"<html>").is_err());
}

#[test]
fn restarting_patroni_member_serves_while_its_query_succeeds() {
    for (status, state, role, start_time, expected) in [
        (200, "restarting", "primary", Some("2026-01-01"), Serving(LockHolder)),
        (200, "restarting", "primary", None, Stopped),
        (200, "starting", "primary", Some("2026-01-01"), Serving(LockHolder)),
        (200, "starting", "primary", None, Stopped),
        (503, "restarting", "primary", Some("2026-01-01"), Serving(Reserved)),
        (503, "restarting", "replica", Some("2026-01-01"), Serving(StaleReplica)),
    ] {
        let body = serde_json::json!({ "state": state, "role": role, "postmaster_start_time": start_time });
        let (actual, _) = read_patroni_status(status, body.to_string().as_bytes()).unwrap();
        assert_eq!(actual, expected, "{status} {body}");
    }
}
