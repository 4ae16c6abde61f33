use tidegate_base::common::BootId;
use tidegate_base::common::time::now;

use super::*;

/// Longer than failure detection takes.
const DETECTION_TIME: Duration = Duration::from_secs(8);
const HOUR: Duration = Duration::from_secs(3600);

fn identity(node: u64) -> Identity {
    let actor = Actor { node: NodeId(node), boot: BootId::new(node) };
    Identity { actor, address: ([10, 0, 0, node as u8], 9090).into(), generation: node }
}

/// The roster of a node named "own", whose peers all have the same name.
struct Fixture {
    started_at: Instant,
    roster: Roster,
    peer_name: &'static str,
}

impl Fixture {
    fn new(peer_name: &'static str) -> Fixture {
        Fixture { started_at: now(), roster: Roster::default(), peer_name }
    }

    /// Applies foca's view `peers` at the time `after`, and returns the listed peers.
    fn apply_view(&mut self, after: Duration, peers: &[(u64, State)]) -> Vec<(u64, MemberState)> {
        let now = self.started_at + after;
        let members: Vec<_> =
            peers.iter().map(|(node, state)| Member::new(identity(*node), 0, *state)).collect();
        for _ in 0..2 {
            self.roster.refresh(now, ("own", self.started_at), DETECTION_TIME, members.iter());
            for member in &members {
                let (actor, name) = (member.id().actor, self.peer_name.to_owned());
                let (digest, version) = (String::new(), String::new());
                let keys = Vec::new();
                let meta = Meta { actor, seq: 1, name, digest, version, keys, sync: None };
                self.roster.receive_meta(meta);
            }
        }
        self.roster.check_duplicate_names(
            now,
            ("own", self.started_at),
            identity(99),
            DETECTION_TIME,
        );
        let local = MemberView {
            name: NodeName::from("own"),
            address: identity(99).gossip_addr(),
            sync_address: identity(99).address,
            state: MemberState::Alive,
            is_local: true,
            config_digest: String::new(),
            node_id: NodeId(99),
            boot_id: BootId::new(99),
            version: String::new(),
            keys: Vec::new(),
            zone: None,
            since: self.started_at,
        };
        let views = self.roster.views(now, local, DETECTION_TIME).into_iter().skip(1);
        views.map(|view| (view.node_id.0, view.state)).collect()
    }
}

#[test]
fn failed_node_is_listed_for_3_days_and_counted_for_10_minutes() {
    let mut fixture = Fixture::new("peer");
    fixture.apply_view(Duration::ZERO, &[(1, State::Alive)]);
    let failed = [(1, MemberState::Failed)];
    assert_eq!(fixture.apply_view(HOUR, &[(1, State::Down)]), failed);
    let failed_recently = |fixture: &Fixture, at| {
        fixture.roster.rows().any(|row| row.failed_recently(fixture.started_at + at))
    };
    assert!(
        failed_recently(&fixture, HOUR + RECENT_FAILURE_WINDOW)
            && !failed_recently(&fixture, HOUR + RECENT_FAILURE_WINDOW + DETECTION_TIME)
    );
    // foca has long forgotten it.
    assert_eq!(fixture.apply_view(70 * HOUR, &[]), failed);
    let (later, local) = (fixture.started_at + 74 * HOUR, ("own", fixture.started_at));
    assert!(!fixture.roster.check_duplicate_names(
        later - 4 * HOUR,
        local,
        identity(99),
        DETECTION_TIME
    ));
    assert!(fixture.roster.refresh(later, local, DETECTION_TIME, [].iter()).is_empty());
    assert!(
        fixture.roster.check_duplicate_names(later, local, identity(99), DETECTION_TIME),
        "its removal goes unnoticed"
    );
    assert!(fixture.apply_view(74 * HOUR, &[]).is_empty());
}

/// All peers have the same name. A failed peer stays listed next to one that ran concurrently,
/// and is removed only when a new peer arrives.
#[test]
fn failed_node_is_replaced_only_by_new_node_with_same_name() {
    let mut fixture = Fixture::new("debian");
    let (alive, failed) = (MemberState::Alive, MemberState::Failed);
    fixture.apply_view(Duration::ZERO, &[(1, State::Alive), (2, State::Alive)]);
    let both_alive = [(1, State::Alive), (2, State::Alive)];
    assert_eq!(fixture.apply_view(HOUR, &both_alive), [(1, alive), (2, alive)]);
    let first_down = [(1, State::Down), (2, State::Alive)];
    assert_eq!(fixture.apply_view(2 * HOUR, &first_down), [(1, failed), (2, alive)]);
    assert_eq!(fixture.apply_view(3 * HOUR, &first_down), [(1, failed), (2, alive)]);
    let with_replacement = [(1, State::Down), (2, State::Alive), (3, State::Alive)];
    assert_eq!(fixture.apply_view(4 * HOUR, &with_replacement), [(2, alive), (3, alive)]);
}

/// Node 9 fails, and node 5 (with a lower generation) starts at the same address. Only one row
/// remains. `refresh` returns the number of member changes.
#[test]
fn restart_with_lower_generation_replaces_old_row() {
    let mut fixture = Fixture::new("peer");
    let at_same_address = |node| Identity { address: identity(1).address, ..identity(node) };
    let mut refresh = |node, state| {
        let member = Member::new(at_same_address(node), 0, state);
        fixture
            .roster
            .refresh(
                fixture.started_at,
                ("own", fixture.started_at),
                DETECTION_TIME,
                [member].iter(),
            )
            .len()
    };
    assert_eq!((refresh(9, State::Alive), refresh(9, State::Down)), (1, 1));
    assert_eq!((refresh(5, State::Alive), refresh(5, State::Alive)), (1, 0));
    assert_eq!(fixture.roster.rows().count(), 1);
}

#[test]
fn moved_node_is_listed_at_its_live_address() {
    let mut fixture = Fixture::new("peer");
    let new_identity = Identity { address: identity(2).address, ..identity(1) };
    let moved =
        [Member::new(new_identity, 0, State::Alive), Member::new(identity(1), 0, State::Down)];
    for members in [moved.clone(), [moved[1].clone(), moved[0].clone()]] {
        fixture.roster.refresh(
            fixture.started_at,
            ("own", fixture.started_at),
            DETECTION_TIME,
            members.iter(),
        );
        let row = fixture.roster.row(new_identity.actor).unwrap();
        assert_eq!((row.identity, row.state), (new_identity, MemberState::Alive));
    }
}

#[test]
fn inactive_member_count_is_bounded() {
    let mut fixture = Fixture::new("");
    let address = |node: u64| ([10, 1, (node >> 8) as u8, node as u8], 9090).into();
    for state in [State::Alive, State::Down] {
        let member =
            |node| Member::new(Identity { address: address(node), ..identity(node) }, 0, state);
        let members: Vec<_> = (1..2000).map(member).collect();
        fixture.roster.refresh(
            fixture.started_at,
            ("own", fixture.started_at),
            DETECTION_TIME,
            members.iter(),
        );
    }
    assert_eq!(fixture.roster.rows().count(), MAX_INACTIVE_MEMBERS);
}

#[test]
fn restart_after_a_move_leaves_no_row_at_the_former_address() {
    let (mut roster, now, first) = (Roster::default(), Instant::now(), identity(1));
    let moved =
        Identity { address: identity(2).address, generation: first.generation + 1, ..first };
    let restarted =
        Identity { actor: identity(2).actor, generation: moved.generation + 1, ..moved };
    for current in [moved, restarted] {
        let view = [Member::new(first, 0, State::Down), Member::new(current, 0, State::Alive)];
        roster.refresh(now, ("local", now), Duration::from_secs(5), view.iter());
        assert_eq!(roster.rows().map(|row| row.identity).collect::<Vec<_>>(), [current]);
    }
    assert!(roster.take_moves().is_empty());
}
