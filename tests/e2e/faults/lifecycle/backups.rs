//! Takes backups, and restores each on a host that has no link to the cluster.

use std::net::Ipv4Addr;
use std::time::Duration;
use std::{fs, thread};

use tidegate_test_support::wait::becomes_true;

use super::record::{Backup, Restored};
use super::{RETRY_INTERVAL, credentials};
use crate::faults::clients::{admin_view, get, quota_status};
use crate::faults::history::Key;
use crate::faults::machine::Machine;
use crate::faults::observe::state;
use crate::faults::operator::Operator;
use crate::faults::testbed::{Testbed, shell};
use crate::harness::namespace::Namespace;

const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The number of requests for a key without quota.
const SPENT_REQUESTS: usize = 20;

pub(in crate::faults) fn take(operator: &Operator<'_>) -> bool {
    let Operator { bed, node, round } = *operator;
    let path = bed.site.write(&format!("backup-{node}-{:.3}", bed.now()), "");
    let (span, is_acknowledged) = bed.timed(|| operator.cli(&format!("backup {path}")));
    if is_acknowledged {
        let backup = Backup { span, node, round, path, restored: None };
        bed.history.lock().lifecycle.backups.push(backup);
    }
    is_acknowledged
}

pub(super) fn restore_all(bed: &Testbed) {
    let backups = bed.history.lock().lifecycle.backups.clone();
    thread::scope(|scope| {
        for (index, backup) in backups.iter().enumerate() {
            scope.spawn(move || {
                let restored = restore(bed, backup, index);
                bed.note(bed.now(), format!("restored {}: {restored:?}", backup.path));
                bed.history.lock().lifecycle.backups[index].restored = Some(restored);
            });
        }
    });
}

fn restore(bed: &Testbed, backup: &Backup, index: usize) -> Result<Restored, String> {
    let (namespace, number) = (Namespace::new(), backup.node + 1);
    // The servers' addresses are local, so that requests to them fail immediately.
    let setup = format!(
        "ip link add eth0 up type veth peer name eth1
         ip link set eth1 up
         ip address add 10.0.0.{number}/24 dev eth0
         ip address add 10.0.1.{number}/24 dev eth1
         ip address add 10.0.0.254/32 dev lo
         ip address add 10.0.1.254/32 dev lo"
    );
    shell(&namespace.host(), &setup);
    let dir = bed.dir.join(format!("restored-{}-{index}", backup.round));
    let machine = Machine::new(namespace.host(), dir.clone(), "");
    fs::copy(&backup.path, dir.join("backup")).unwrap();
    machine.set_up("restore backup --force --node-name restored")?;
    machine.start();
    machine.host.run_inside(|| inspect(bed, backup.round))
}

fn inspect(bed: &Testbed, round: usize) -> Result<Restored, String> {
    let serves = || {
        thread::sleep(RETRY_INTERVAL);
        matches!(get(Ipv4Addr::LOCALHOST, "/version"), Some((200, _)))
    };
    if !becomes_true(START_TIMEOUT, serves) {
        return Err("the node does not serve any rules".into());
    }
    let status = admin_view("status").ok_or("the node has no admin API")?;
    let (issued, is_control) = {
        let history = bed.history.lock();
        (history.lifecycle.credentials.clone(), history.baseline.is_none())
    };
    // A busy host can fail one request. Only a 429 shows that the quota is used up.
    let is_admitted =
        |_: &usize| (0..2).find_map(|_| quota_status(&Key::Greedy.name(round - 1))) != Some(429);
    let present = |credential| (0..2).find_map(|_| credentials::status(credential));
    Ok(Restored {
        state: state(&status),
        credential_statuses: issued.iter().map(present).collect(),
        spent_admissions: (!is_control).then(|| (0..SPENT_REQUESTS).filter(is_admitted).count()),
    })
}
