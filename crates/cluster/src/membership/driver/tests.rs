use rand::SeedableRng;
use tidegate_base::common::time::now;
use tidegate_base::common::{BootId, NodeId};

use super::*;
use crate::plan::profile::max_transmissions;

const UNIX_MS: u64 = 1_800_000_000_000;

fn identity(node: u64) -> Identity {
    let actor = Actor { node: NodeId(node), boot: BootId::new(node) };
    let address = ([10, 0, 0, node as u8], 9090).into();
    Identity { actor, address, generation: UNIX_MS }
}

fn driver(node: u64) -> Driver {
    Driver::new(identity(node), Profile::Lan, StdRng::seed_from_u64(node))
}

fn member(node: u64, incarnation: u16, state: State) -> Member<Identity> {
    Member::new(identity(node), incarnation, state)
}

fn member_state(driver: &Driver, node: u64) -> State {
    let found = driver.membership().find(|member| *member.id() == identity(node));
    found.expect("the member is known").state()
}

/// Returns a driver that gets no acks from node 2, and the time at which it first suspects it.
fn driver_with_suspect(start: Instant) -> (Driver, Instant) {
    let mut driver = driver(1);
    driver.merge_members(start, UNIX_MS, vec![member(2, 0, State::Alive)]);
    let mut at = start;
    while member_state(&driver, 2) == State::Alive {
        at = driver.next_deadline().expect("a probe timer is pending");
        driver.run_timers(at);
        assert!(at < start + Duration::from_secs(5));
    }
    (driver, at)
}

/// Runs the timers until `until`, as they come due.
fn run_until(driver: &mut Driver, until: Instant) {
    while let Some(due) = driver.next_deadline().filter(|due| *due <= until) {
        driver.run_timers(due);
    }
}

#[test]
fn silent_suspect_is_declared_dead() {
    let (mut driver, suspected_at) = driver_with_suspect(now());
    run_until(&mut driver, suspected_at + Profile::Lan.suspicion_timeout());
    assert_eq!(member_state(&driver, 2), State::Down);
}

#[test]
fn node_that_keeps_stalling_probes_less_often_and_waits_for_its_suspect() {
    let (mut driver, suspected_at) = driver_with_suspect(now());
    let mut at = suspected_at;
    while driver.slowdown() < 8 {
        at = driver.next_deadline().expect("a timer is pending") + 2 * STALL_THRESHOLD;
        driver.run_timers(at);
        assert!(at < suspected_at + Duration::from_secs(60));
    }
    assert_eq!(member_state(&driver, 2), State::Suspect);
    let probes = |driver: &mut Driver| driver.take_outgoing().len();
    probes(&mut driver);
    run_until(&mut driver, at + Duration::from_millis(700));
    assert_eq!(probes(&mut driver), 0);

    run_until(&mut driver, at + Duration::from_secs(10));
    assert_eq!((driver.slowdown(), member_state(&driver, 2)), (1, State::Down));
}

#[test]
fn suspect_is_warned_until_it_refutes() {
    let (mut driver, suspected_at) = driver_with_suspect(now());
    let warnings_until = |driver: &mut Driver, at: Duration| {
        run_until(driver, suspected_at + at);
        driver.take_suspects().len()
    };
    let timeout = Profile::Lan.suspicion_timeout();
    assert_eq!(warnings_until(&mut driver, timeout / 3), 0);
    assert_eq!(warnings_until(&mut driver, timeout * 2 / 3), 1);
    driver.merge_members(suspected_at + timeout * 2 / 3, UNIX_MS, vec![member(2, 1, State::Alive)]);
    assert_eq!(warnings_until(&mut driver, timeout), 0, "no warning follows a refutation");
}

/// foca compares only incarnations when the timer fires, so it would tell a member that refuted a
/// suspicion and kept the same incarnation that it is dead.
#[test]
fn refuted_suspect_is_not_declared_dead() {
    let (mut driver, suspected_at) = driver_with_suspect(now());
    let later = suspected_at + Duration::from_millis(100);
    driver.merge_members(later, UNIX_MS, vec![member(2, 1, State::Alive)]);
    assert_eq!(member_state(&driver, 2), State::Alive);
    driver.take_outgoing();
    run_until(&mut driver, suspected_at + Profile::Lan.suspicion_timeout());
    assert_ne!(member_state(&driver, 2), State::Down);
    let declared_dead = driver.take_outgoing().into_iter().any(|(to, bytes)| {
        let mut codec = SwimCodec(Arc::clone(&driver.observed));
        let header = foca::Codec::decode_header(&mut codec, &bytes[..]).unwrap();
        to == identity(2) && matches!(header.message, Message::TurnUndead)
    });
    assert!(!declared_dead, "a healthy node would take a new generation unnecessarily");
}

#[test]
fn transmission_limit_grows_with_cluster_size() {
    let sent = [1, 3, 10, 100, 1000, 4096].map(|nodes| max_transmissions(nodes).get());
    assert_eq!(sent, [10, 10, 10, 12, 16, 16]);
    let mut driver = driver(1);
    let members = (2..=150).map(|node| {
        let address = ([10, 0, 1, node as u8], 9090).into();
        Member::new(Identity { address, ..identity(node) }, 0, State::Alive)
    });
    driver.merge_members(now(), UNIX_MS, members.collect());
    assert_eq!(driver.config.max_transmissions.get(), 12);
}

#[test]
fn poor_local_health_extends_suspicion_timeout() {
    let (mut driver, suspected_at) = driver_with_suspect(now());
    driver.health.record_stall(Duration::from_secs(2));
    run_until(
        &mut driver,
        suspected_at + Profile::Lan.suspicion_timeout() + Duration::from_secs(1),
    );
    assert_eq!(member_state(&driver, 2), State::Suspect);
    assert!(driver.take_suspects().contains(&member(2, 0, State::Suspect)));
    run_until(
        &mut driver,
        suspected_at + 4 * Profile::Lan.suspicion_timeout() + SUSPECT_WARNING_INTERVAL,
    );
    assert_eq!(member_state(&driver, 2), State::Down);
}

#[test]
fn few_nodes_of_a_large_cluster_warn_a_merged_suspect() {
    let (start, suspect) = (now(), member(100, 3, State::Suspect));
    let warns = |node: &u64| {
        let mut driver = driver(*node);
        let peers = (1..100).filter(|peer| peer != node).map(|peer| member(peer, 0, State::Alive));
        driver.merge_members(start, UNIX_MS, peers.chain([suspect.clone()]).collect());
        (0..80).for_each(|step| driver.run_timers(start + step * Duration::from_millis(50)));
        driver.take_suspects().contains(&suspect)
    };
    let count = (1..100).filter(warns).count();
    assert!((2..30).contains(&count), "{count}");
}

/// The suspecting node may be gone, and foca would then keep the suspicion forever.
#[test]
fn merged_suspect_is_warned_after_suspicion_timeout() {
    let start = now();
    let mut driver = driver(1);
    let suspect = member(2, 3, State::Suspect);
    driver.merge_members(start, UNIX_MS, vec![suspect.clone(), member(3, 0, State::Alive)]);
    let mut warnings_until = |until: Duration| {
        (0..=until.as_millis() as u64 / 50)
            .for_each(|at| driver.run_timers(start + Duration::from_millis(50 * at)));
        driver.take_suspects()
    };
    assert!(warnings_until(Profile::Lan.suspicion_timeout() - SUSPECT_SCAN_INTERVAL).is_empty());
    assert!(
        warnings_until(Profile::Lan.suspicion_timeout() + SUSPECT_SCAN_INTERVAL).contains(&suspect)
    );
}

/// foca discards its timers when its identity changes, and sets none until it gets an update.
#[test]
fn probing_continues_after_generation_change() {
    let (mut driver, suspected_at) = driver_with_suspect(now());
    let renewed = Identity { generation: UNIX_MS + 5, ..identity(1) };
    driver.change_identity(suspected_at, renewed);
    run_until(&mut driver, suspected_at + 3 * Profile::Lan.suspicion_timeout());
    assert_eq!(member_state(&driver, 2), State::Down);
}

/// The timers run 60 s late, as after a pause of this process. They are postponed and the local
/// health score worsens, but no peer is blamed.
#[test]
fn local_stall_does_not_create_suspects() {
    let start = now();
    let mut driver = driver(1);
    driver.merge_members(
        start,
        UNIX_MS,
        vec![member(2, 0, State::Alive), member(3, 0, State::Alive)],
    );
    driver.run_timers(start + Duration::from_secs(60));
    assert_eq!((member_state(&driver, 2), member_state(&driver, 3)), (State::Alive, State::Alive));
    assert!(driver.health.score() > 0);
    assert!(driver.next_deadline() >= Some(start + Duration::from_secs(60)));
}

#[test]
fn rejects_message_with_mismatched_sender() {
    let start = now();
    let (mut receiver, mut sender) = (driver(1), driver(2));
    sender.merge_members(start, UNIX_MS, vec![member(1, 0, State::Alive)]);
    sender.gossip(start);
    let outgoing = sender.take_outgoing();
    let (_, bytes) = outgoing.first().expect("a message is queued");
    let actor = identity(2).actor;
    assert_eq!(
        receiver.receive(start, UNIX_MS, identity(3).actor, bytes),
        Err(Reason::Undecodable)
    );
    assert_eq!(receiver.active_count(), 0);
    assert_eq!(receiver.receive(start, UNIX_MS, actor, bytes), Ok(()));
    assert_eq!(receiver.active_count(), 1);
}

#[test]
fn departed_node_does_not_rejoin_when_declared_down() {
    let start = now();
    let mut driver = driver(1);
    driver.merge_members(start, UNIX_MS, vec![member(2, 0, State::Alive)]);
    driver.leave(start);
    let header =
        Header { src: identity(2), src_incarnation: 0, dst: identity(1), message: Message::Gossip };
    let mut codec = SwimCodec::new(identity(2));
    let mut gossip = Vec::new();
    foca::Codec::encode_header(&mut codec, &header, &mut gossip).unwrap();
    gossip.extend(1u16.to_be_bytes());
    foca::Codec::encode_member(&mut codec, &member(1, 0, State::Down), &mut gossip).unwrap();
    driver.receive(start, UNIX_MS, identity(2).actor, &gossip).unwrap();
    assert_eq!(driver.identity(), identity(1));
    assert!(!driver.take_rejoined());
}

/// A node changes its generation and then receives gossip addressed to the old one. Its reply
/// must update the sender's member list.
#[test]
fn announces_current_generation_to_outdated_sender() {
    let start = now();
    let (mut receiver, mut sender) = (driver(1), driver(2));
    sender.merge_members(start, UNIX_MS, vec![member(1, 0, State::Alive)]);
    receiver.merge_members(start, UNIX_MS, vec![member(2, 0, State::Alive)]);
    let renewed = Identity { generation: UNIX_MS + 5, ..identity(1) };
    receiver.change_identity(start, renewed);
    receiver.take_outgoing();
    sender.gossip(start);
    let (_, bytes) = sender.take_outgoing().remove(0);
    receiver.receive(start, UNIX_MS, identity(2).actor, &bytes).unwrap();
    let (to, reply) = receiver.take_outgoing().remove(0);
    assert_eq!(to, identity(2));
    sender.receive(start, UNIX_MS, identity(1).actor, &reply).unwrap();
    assert!(sender.membership().any(|member| *member.id() == renewed));
}

#[test]
fn member_count_is_bounded() {
    let start = now();
    let mut driver = driver(1);
    let members_from = |from: u64| -> Vec<Member<Identity>> {
        let member = |node: u64| {
            let address = ([10, 1, (node >> 8) as u8, node as u8], 9090).into();
            Member::new(Identity { address, ..identity(node) }, 0, State::Alive)
        };
        (from..from + 2500).map(member).collect()
    };
    driver.merge_members(start, UNIX_MS, members_from(10));
    driver.merge_members(start, UNIX_MS, members_from(5000));
    assert_eq!(driver.membership().len(), MAX_MEMBERS);
}
