use rand::SeedableRng;

use super::*;
use crate::base::time::now;
use crate::base::{BootId, NodeId};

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

fn state(driver: &Driver, node: u64) -> State {
    let found = driver.membership().find(|member| *member.id() == identity(node));
    found.expect("it is known").state()
}

/// Returns a driver that gets no acks from node 2, and the time at which it first suspects it.
fn suspecting(start: Instant) -> (Driver, Instant) {
    let mut driver = driver(1);
    driver.merge_members(start, UNIX_MS, vec![member(2, 0, State::Alive)]);
    let mut at = start;
    while state(&driver, 2) == State::Alive {
        at = driver.due().expect("probes go on");
        driver.run(at);
        assert!(at < start + Duration::from_secs(5));
    }
    (driver, at)
}

/// Runs the timers until `until`, as they come due.
fn run(driver: &mut Driver, until: Instant) {
    while let Some(due) = driver.due().filter(|due| *due <= until) {
        driver.run(due);
    }
}

#[test]
fn a_suspect_that_stays_silent_is_declared_dead() {
    let (mut driver, suspected) = suspecting(now());
    run(&mut driver, suspected + Profile::Lan.suspect());
    assert_eq!(state(&driver, 2), State::Down);
}

#[test]
fn a_suspect_is_warned_twice_before_its_time_is_up() {
    let (mut driver, suspected) = suspecting(now());
    let warned = |driver: &mut Driver, at: Duration| {
        run(driver, suspected + at);
        driver.take_suspects().len()
    };
    let time = Profile::Lan.suspect();
    assert_eq!(warned(&mut driver, time / 3), 0);
    assert_eq!(warned(&mut driver, time * 2 / 3), 1);
    driver.merge_members(suspected + time * 2 / 3, UNIX_MS, vec![member(2, 1, State::Alive)]);
    assert_eq!(warned(&mut driver, time), 0, "one that has refuted is left in peace");
}

/// foca compares only incarnations when the timer fires, so it would tell a member that refuted a
/// suspicion and kept the same incarnation that it is dead.
#[test]
fn a_suspicion_that_was_refuted_does_no_harm() {
    let (mut driver, suspected) = suspecting(now());
    let later = suspected + Duration::from_millis(100);
    driver.merge_members(later, UNIX_MS, vec![member(2, 1, State::Alive)]);
    assert_eq!(state(&driver, 2), State::Alive);
    driver.take_sends();
    run(&mut driver, suspected + Profile::Lan.suspect());
    assert_ne!(state(&driver, 2), State::Down);
    let told_dead = driver.take_sends().into_iter().any(|(to, bytes)| {
        let mut codec = SwimCodec(Arc::clone(&driver.observed));
        let header = foca::Codec::decode_header(&mut codec, &bytes[..]).unwrap();
        to == identity(2) && matches!(header.message, Message::TurnUndead)
    });
    assert!(!told_dead, "a healthy node would take a new generation for nothing");
}

#[test]
fn updates_are_sent_often_enough_to_reach_all_members() {
    let sent = [1, 3, 10, 100, 1000, 4096].map(|nodes| transmissions(nodes).get());
    assert_eq!(sent, [10, 10, 10, 12, 16, 16]);
    let mut driver = driver(1);
    let many = (2..=150).map(|node| {
        let address = ([10, 0, 1, node as u8], 9090).into();
        Member::new(Identity { address, ..identity(node) }, 0, State::Alive)
    });
    driver.merge_members(now(), UNIX_MS, many.collect());
    assert_eq!(driver.config.max_transmissions.get(), 12);
}

#[test]
fn in_doubt_of_itself_a_node_waits_and_warns_its_suspect() {
    let (mut driver, suspected) = suspecting(now());
    driver.health.stalled(Duration::from_secs(2));
    run(&mut driver, suspected + Profile::Lan.suspect() + Duration::from_secs(1));
    assert_eq!(state(&driver, 2), State::Suspect);
    assert!(driver.take_suspects().contains(&member(2, 0, State::Suspect)));
    run(&mut driver, suspected + Profile::Lan.patience() + ASK_AGAIN);
    assert_eq!(state(&driver, 2), State::Down);
}

/// The suspecting node may be gone, and foca would then keep the suspicion forever.
#[test]
fn a_suspect_that_came_with_a_peers_members_is_warned_when_its_time_is_over() {
    let start = now();
    let mut driver = driver(1);
    let suspect = member(2, 3, State::Suspect);
    driver.merge_members(start, UNIX_MS, vec![suspect.clone(), member(3, 0, State::Alive)]);
    let mut warned = |until: Duration| {
        (0..=until.as_millis() as u64 / 50)
            .for_each(|at| driver.run(start + Duration::from_millis(50 * at)));
        driver.take_suspects()
    };
    assert!(warned(Profile::Lan.suspect() - CHECK_EVERY).is_empty());
    assert!(warned(Profile::Lan.suspect() + CHECK_EVERY).contains(&suspect));
}

/// foca discards its timers when its identity changes, and sets none until it gets an update.
#[test]
fn under_a_new_generation_a_node_goes_on_to_probe() {
    let (mut driver, suspected) = suspecting(now());
    let renewed = Identity { generation: UNIX_MS + 5, ..identity(1) };
    driver.change_identity(suspected, renewed);
    run(&mut driver, suspected + 3 * Profile::Lan.suspect());
    assert_eq!(state(&driver, 2), State::Down);
}

#[test]
fn a_stall_of_this_node_makes_no_suspects() {
    let start = now();
    let mut driver = driver(1);
    driver.merge_members(
        start,
        UNIX_MS,
        vec![member(2, 0, State::Alive), member(3, 0, State::Alive)],
    );
    driver.run(start + Duration::from_secs(60));
    assert_eq!((state(&driver, 2), state(&driver, 3)), (State::Alive, State::Alive));
    assert!(driver.health.points() > 0);
    assert!(driver.due() >= Some(start + Duration::from_secs(60)));
}

#[test]
fn a_message_under_another_senders_name_is_refused() {
    let start = now();
    let (mut one, mut other) = (driver(1), driver(2));
    other.merge_members(start, UNIX_MS, vec![member(1, 0, State::Alive)]);
    other.gossip(start);
    let sends = other.take_sends();
    let (_, bytes) = sends.first().expect("something to say");
    let actor = identity(2).actor;
    assert_eq!(one.receive(start, UNIX_MS, identity(3).actor, bytes), Err(Reason::Undecodable));
    assert_eq!(one.active(), 0);
    assert_eq!(one.receive(start, UNIX_MS, actor, bytes), Ok(()));
    assert_eq!(one.active(), 1);
}

#[test]
fn a_node_that_has_left_does_not_come_back_when_it_learns_that_it_is_down() {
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

#[test]
fn a_sender_that_knows_a_former_generation_gets_the_present_one() {
    let start = now();
    let (mut one, mut other) = (driver(1), driver(2));
    other.merge_members(start, UNIX_MS, vec![member(1, 0, State::Alive)]);
    one.merge_members(start, UNIX_MS, vec![member(2, 0, State::Alive)]);
    let renewed = Identity { generation: UNIX_MS + 5, ..identity(1) };
    one.change_identity(start, renewed);
    one.take_sends();
    other.gossip(start);
    let (_, bytes) = other.take_sends().remove(0);
    one.receive(start, UNIX_MS, identity(2).actor, &bytes).unwrap();
    let (to, answer) = one.take_sends().remove(0);
    assert_eq!(to, identity(2));
    other.receive(start, UNIX_MS, identity(1).actor, &answer).unwrap();
    assert!(other.membership().any(|member| *member.id() == renewed));
}

#[test]
fn members_are_bounded() {
    let start = now();
    let mut driver = driver(1);
    let many = |from: u64| -> Vec<Member<Identity>> {
        let member = |node: u64| {
            let address = ([10, 1, (node >> 8) as u8, node as u8], 9090).into();
            Member::new(Identity { address, ..identity(node) }, 0, State::Alive)
        };
        (from..from + 2500).map(member).collect()
    };
    driver.merge_members(start, UNIX_MS, many(10));
    driver.merge_members(start, UNIX_MS, many(5000));
    assert_eq!(driver.membership().len(), MOST_MEMBERS);
}
