use std::collections::HashSet;
use std::time::Duration;

use super::turnover::{Action, Cause, Census, Vacancy};
use super::*;
use crate::fixtures;
use crate::replicated::Replicated as _;

const MINUTE: Duration = Duration::from_secs(60);

fn address(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 9090))
}

fn addresses(hosts: &[u8]) -> HashSet<SocketAddr> {
    hosts.iter().copied().map(address).collect()
}

/// The view of one host in a cluster that expects the hosts 1 to `size`.
struct Observer {
    census: Census,
    register: Register,
    turnover: Turnover,
}

impl Observer {
    fn new(host: u8, size: u8) -> Self {
        let (mut register, hosts) = (Register::default(), Vec::from_iter(1..=size));
        for host in &hosts {
            register.enroll(address(*host), &format!("n{host}"), 1);
        }
        register.follow_peers(&addresses(&hosts));
        let census = Census {
            now: time::now(),
            unix_ms: 1,
            local: address(host),
            name: format!("n{host}"),
            vacancies: BTreeMap::new(),
            forget_after: None,
        };
        Observer { census, register, turnover: Turnover::new(true) }
    }

    /// Runs for three minutes in which all other hosts than `running` have failed.
    fn run(&mut self, running: &[u8]) -> Vec<Action> {
        let Observer { census, register, turnover } = self;
        let (running, mut actions) = (addresses(running), Vec::new());
        for _ in 0..3 {
            census.now += MINUTE;
            census.vacancies.clear();
            for record in register.iter().filter(|record| record.is_awaited()) {
                let name = record.name.clone();
                let vacancy = Vacancy { name, cause: Cause::Failed, is_in_maintenance: false };
                census.vacancies.insert(record.address, vacancy);
            }
            census.vacancies.retain(|address, _| !running.contains(address));
            turnover.record_contacts(&running);
            let has_majority = turnover.is_majority(census, register, &running);
            turnover.observe(census, register, has_majority);
            if has_majority {
                for action in turnover.due_actions(census) {
                    turnover.apply(action, census, register);
                    actions.push(action);
                }
            }
        }
        actions
    }

    fn expected(&self) -> HashSet<SocketAddr> {
        let expected = self.register.iter().filter(|record| record.is_expected());
        expected.map(|record| record.address).collect()
    }
}

#[test]
fn concurrent_new_nodes_replace_one_failed_node_each() {
    let (mut nodes, running) = ([6, 7].map(|host| Observer::new(host, 5)), [3, 4, 5, 6, 7]);
    for node in &mut nodes {
        assert_eq!(node.run(&running), [Action::Enroll, Action::Replace(address(1))]);
    }
    let [loser, winner] = &mut nodes;
    loser.register.merge(winner.register.shared_records());
    assert_eq!(loser.run(&running), [Action::Replace(address(2))]);
    winner.register.merge(loser.register.shared_records());
    assert_eq!(winner.register.shared_records(), loser.register.shared_records());
    assert_eq!(winner.expected(), addresses(&running));
}

#[test]
fn only_one_new_node_is_expected_in_place_of_a_forgotten_node() {
    let [mut loser, mut winner] = [4, 5].map(|host| Observer::new(host, 3));
    for node in [&mut loser, &mut winner] {
        node.register.forget(address(3), "n3", &Standing::Forgotten);
        node.run(&[1, 2, 4, 5]);
        assert!(node.expected().contains(&node.census.local));
    }
    loser.register.merge(winner.register.shared_records());
    loser.run(&[1, 2, 4, 5]);
    assert_eq!(loser.expected(), addresses(&[1, 2, 5]));
}

#[test]
fn new_node_at_the_address_of_a_forgotten_node_is_expected() {
    let mut node = Observer::new(3, 3);
    node.register.forget(address(3), "n3", &Standing::Forgotten);
    node.run(&[1, 2, 3]);
    assert_eq!(node.expected(), addresses(&[1, 2, 3]));
}

#[test]
fn successor_of_an_unexpected_node_is_not_expected() {
    let mut node = Observer::new(4, 2);
    node.register.enroll(address(3), "n3", 1);
    node.register.forget(address(3), "n3", &Standing::Forgotten);
    node.run(&[1, 2, 4]);
    assert_eq!(node.expected(), addresses(&[1, 2]));
}

#[test]
fn node_does_not_replace_a_node_that_it_has_met() {
    let mut node = Observer::new(4, 3);
    assert_eq!(node.run(&[1, 2, 3, 4]), [Action::Enroll]);
    assert!(node.run(&[2, 3, 4]).is_empty());
}

#[test]
fn node_that_moves_keeps_its_place_and_replaces_no_other() {
    let mut node = Observer::new(6, 5);
    node.census.name = "n2".to_owned();
    assert!(node.run(&[3, 4, 5, 6]).is_empty());
    assert_eq!(node.expected(), addresses(&[1, 3, 4, 5, 6]));
}

#[test]
fn replaced_node_that_returns_gets_its_place_back() {
    let (mut old, mut new) = (Observer::new(1, 3), Observer::new(4, 3));
    new.run(&[2, 3, 4]);
    old.register.merge(new.register.shared_records());
    old.register.follow_peers(&addresses(&[1, 2, 3]));
    old.run(&[1, 2, 3, 4]);
    old.register.follow_peers(&addresses(&[1, 2, 3]));
    new.register.merge(old.register.shared_records());
    new.run(&[1, 2, 3, 4]);
    assert_eq!(new.expected(), addresses(&[1, 2, 3]));
}

#[test]
fn new_nodes_do_not_give_half_of_the_cluster_a_majority() {
    for host in [1, 5] {
        let mut node = Observer::new(host, 4);
        node.census.forget_after = Some(MINUTE);
        assert!(node.run(&[1, 2, 5, 6, 7]).is_empty());
    }
}

#[test]
fn only_the_time_with_a_majority_counts_toward_forget_after() {
    let mut node = Observer::new(1, 3);
    node.census.forget_after = Some(4 * MINUTE);
    assert!(node.run(&[1]).is_empty());
    assert!(node.run(&[1, 2]).is_empty());
    assert_eq!(node.run(&[1, 2]), [Action::Expire(address(3))]);
}

#[test]
fn removal_from_one_list_of_peers_ends_the_expectation() {
    let [mut edited, mut other] = [1, 2].map(|host| Observer::new(host, 3));
    edited.register.follow_peers(&addresses(&[1, 2]));
    other.register.merge(edited.register.shared_records());
    other.register.follow_peers(&addresses(&[1, 2, 3]));
    assert_eq!(other.expected(), addresses(&[1, 2]));
}

#[test]
fn register_is_bounded_and_keeps_forgotten_seeds() {
    let mut register = Observer::new(1, 2).register;
    for port in 0..1100 {
        let address = SocketAddr::from(([10, 0, 1, 1], port));
        register.enroll(address, "pod", 2);
        register.mark_left(address);
    }
    register.forget(address(2), "n2", &Standing::Forgotten);
    assert_eq!(register.iter().count(), 1025);
    assert!(register.get(address(2)).unwrap().is_forgotten());
}

#[tokio::test]
async fn absence_is_planned_only_if_all_absent_peers_are_in_maintenance() {
    let node = fixtures::node("a");
    let maintenance = Arc::new(Maintenance::new(&node.config.plan(), &node.name));
    maintenance
        .restore(serde_json::from_str(r#"[{"node":"b","enabled":true,"version":1}]"#).unwrap());
    let attendance = Attendance::new(AttendanceDeps {
        node,
        seeds: watch::channel(Seeds::default()).1,
        maintenance,
        acceptor: None,
    });
    for (absent, is_planned) in [(&["b"][..], true), (&["b", "c"], false), (&[], false)] {
        attendance
            .update(absent.iter().map(|name| (format!("{name}:7946"), name.to_string())).collect());
        assert_eq!(attendance.is_absence_planned(), is_planned, "{absent:?}");
        assert_eq!(attendance.absent_members().len(), absent.len());
    }
}
