use super::*;
use crate::base::BootId;
use crate::base::time::now;

/// Longer than failure detection takes.
const MOVING: Duration = Duration::from_secs(8);
const HOUR: Duration = Duration::from_secs(3600);

fn identity(node: u64) -> Identity {
    let actor = Actor { node: NodeId(node), boot: BootId::new(node) };
    Identity { actor, address: ([10, 0, 0, node as u8], 9090).into(), generation: node }
}

/// The roster of the node `own`, whose peers all have the same name.
struct Lab {
    began: Instant,
    roster: Roster,
    name: &'static str,
}

impl Lab {
    fn new(name: &'static str) -> Lab {
        Lab { began: now(), roster: Roster::default(), name }
    }

    /// Applies foca's view `peers` at the time `after`, and returns the listed peers.
    fn see(&mut self, after: Duration, peers: &[(u64, State)]) -> Vec<(u64, MemberState)> {
        let now = self.began + after;
        let members: Vec<_> =
            peers.iter().map(|(node, state)| Member::new(identity(*node), 0, *state)).collect();
        for _ in 0..2 {
            self.roster.refresh(now, ("own", self.began), MOVING, members.iter());
            for member in &members {
                let (actor, name) = (member.id().actor, self.name.to_owned());
                let (digest, version) = (String::new(), String::new());
                let keys = Vec::new();
                let meta = Meta { actor, seq: 1, name, digest, version, keys, sync: None };
                self.roster.receive_meta(meta);
            }
        }
        self.roster.check_names(now, ("own", self.began), identity(99), MOVING);
        let own = MemberView {
            name: NodeName::from("own"),
            address: identity(99).gossip(),
            state: MemberState::Alive,
            own: true,
            config_digest: String::new(),
            node_id: NodeId(99),
            boot_id: BootId::new(99),
            version: String::new(),
            keys: Vec::new(),
            since: self.began,
        };
        let views = self.roster.views(now, own, MOVING).into_iter().skip(1);
        views.map(|view| (view.node_id.0, view.state)).collect()
    }
}

#[test]
fn a_node_that_failed_is_shown_for_three_days_and_missed_for_ten_minutes() {
    let mut lab = Lab::new("peer");
    lab.see(Duration::ZERO, &[(1, State::Alive)]);
    let failed = [(1, MemberState::Failed)];
    assert_eq!(lab.see(HOUR, &[(1, State::Down)]), failed);
    let missed = |lab: &Lab, at| lab.roster.rows().any(|row| row.missed(lab.began + at));
    assert!(missed(&lab, HOUR + MISSED) && !missed(&lab, HOUR + MISSED + MOVING));
    // foca has long forgotten it.
    assert_eq!(lab.see(70 * HOUR, &[]), failed);
    let (later, own) = (lab.began + 74 * HOUR, ("own", lab.began));
    assert!(!lab.roster.check_names(later - 4 * HOUR, own, identity(99), MOVING));
    assert!(lab.roster.refresh(later, own, MOVING, [].iter()).is_empty());
    assert!(lab.roster.check_names(later, own, identity(99), MOVING), "its removal goes unnoticed");
    assert!(lab.see(74 * HOUR, &[]).is_empty());
}

#[test]
fn a_failed_node_gives_way_to_one_that_comes_with_its_name_and_to_none_that_was_there() {
    let mut lab = Lab::new("debian");
    let (alive, failed) = (MemberState::Alive, MemberState::Failed);
    lab.see(Duration::ZERO, &[(1, State::Alive), (2, State::Alive)]);
    let both = [(1, State::Alive), (2, State::Alive)];
    assert_eq!(lab.see(HOUR, &both), [(1, alive), (2, alive)]);
    let one = [(1, State::Down), (2, State::Alive)];
    assert_eq!(lab.see(2 * HOUR, &one), [(1, failed), (2, alive)]);
    assert_eq!(lab.see(3 * HOUR, &one), [(1, failed), (2, alive)]);
    let new = [(1, State::Down), (2, State::Alive), (3, State::Alive)];
    assert_eq!(lab.see(4 * HOUR, &new), [(2, alive), (3, alive)]);
}

#[test]
fn a_node_that_starts_again_by_an_earlier_clock_takes_its_old_row() {
    let mut lab = Lab::new("peer");
    let at = |node| Identity { address: identity(1).address, ..identity(node) };
    let mut refresh = |node, state| {
        let member = Member::new(at(node), 0, state);
        lab.roster.refresh(lab.began, ("own", lab.began), MOVING, [member].iter()).len()
    };
    assert_eq!((refresh(9, State::Alive), refresh(9, State::Down)), (1, 1));
    assert_eq!((refresh(5, State::Alive), refresh(5, State::Alive)), (1, 0));
    assert_eq!(lab.roster.rows().count(), 1);
}

#[test]
fn a_node_that_moved_is_where_it_is_not_down() {
    let mut lab = Lab::new("peer");
    let there = Identity { address: identity(2).address, ..identity(1) };
    let moved = [Member::new(there, 0, State::Alive), Member::new(identity(1), 0, State::Down)];
    for members in [moved.clone(), [moved[1].clone(), moved[0].clone()]] {
        lab.roster.refresh(lab.began, ("own", lab.began), MOVING, members.iter());
        let row = lab.roster.row(there.actor).unwrap();
        assert_eq!((row.identity, row.state), (there, MemberState::Alive));
    }
}

#[test]
fn the_gone_are_bounded() {
    let mut lab = Lab::new("");
    let address = |node: u64| ([10, 1, (node >> 8) as u8, node as u8], 9090).into();
    for state in [State::Alive, State::Down] {
        let member =
            |node| Member::new(Identity { address: address(node), ..identity(node) }, 0, state);
        let members: Vec<_> = (1..2000).map(member).collect();
        lab.roster.refresh(lab.began, ("own", lab.began), MOVING, members.iter());
    }
    assert_eq!(lab.roster.rows().count(), MOST_GONE);
}
