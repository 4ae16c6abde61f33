use proptest::collection::vec;
use proptest::prelude::*;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::*;
use crate::base::time::now;
use crate::base::{BootId, NodeId};
use crate::cluster::transport::keyring::Key;

fn id(id: u8) -> KeyId {
    KeyId::new(id).unwrap()
}

fn ring(keys: &[u8]) -> Arc<Keyring> {
    let mut ring = Keyring::new([7; 16], Key::new(id(keys[0]), [keys[0]; 32]));
    keys[1..].iter().for_each(|key| ring.install(Key::new(id(*key), [*key; 32])).unwrap());
    Arc::new(ring)
}

fn actor(node: u64, boot: u64) -> Actor {
    Actor { node: NodeId(node), boot: BootId::new(boot) }
}

fn at() -> SocketAddr {
    ([10, 0, 0, 1], 9090).into()
}

struct Pair {
    now: Instant,
    rng: StdRng,
    a: PeerSessions,
    b: PeerSessions,
}

impl Pair {
    fn new() -> Pair {
        let sessions = |node| PeerSessions::new(actor(node, 1), "default", ring(&[1]));
        Pair { now: now(), rng: StdRng::seed_from_u64(1), a: sessions(1), b: sessions(2) }
    }

    /// Returns a pair in which `b` has accepted `a`.
    fn established() -> Pair {
        let mut pair = Pair::new();
        let nonce = pair.b.challenge(pair.now, actor(1, 1), &mut pair.rng);
        let answer = pair.a.seal_answering(Kind::Hello, Some(actor(2, 1)), Some(nonce), b"");
        assert_eq!(pair.receive(&answer.unwrap()).map(|o| o.status), Ok(SenderStatus::Accepted));
        pair
    }

    fn send(&mut self, content: &[u8]) -> Vec<u8> {
        self.a.seal(Kind::Meta, Some(actor(2, 1)), content).unwrap()
    }

    /// Delivers a datagram to `b`.
    fn receive(&mut self, bytes: &[u8]) -> Result<OpenedDatagram, Reason> {
        receive(&mut self.b, self.now, bytes)
    }
}

fn receive(
    sessions: &mut PeerSessions,
    now: Instant,
    bytes: &[u8],
) -> Result<OpenedDatagram, Reason> {
    sessions.open(now, at(), &Head::read(bytes)?, bytes)
}

#[test]
fn each_datagram_of_a_known_boot_counts_once() {
    let mut pair = Pair::established();
    let sent = pair.send(b"hello");
    let opened = pair.receive(&sent).unwrap();
    assert_eq!((opened.kind, opened.sender), (Kind::Meta, actor(1, 1)));
    assert_eq!((opened.status, &*opened.payload), (SenderStatus::Known, &b"hello"[..]));
    assert_eq!(pair.receive(&sent), Err(Reason::Replay));
}

#[test]
fn a_boot_stays_unknown_until_it_sends_the_nonce_back() {
    let mut pair = Pair::new();
    let sent = pair.send(b"hello");
    assert_eq!(pair.receive(&sent).unwrap().status, SenderStatus::Unknown);
    let wrong = pair.a.seal_answering(Kind::Hello, Some(actor(2, 1)), Some(7), b"").unwrap();
    assert_eq!(pair.receive(&wrong).unwrap().status, SenderStatus::Failed);
    let nonce = pair.b.challenge(pair.now, actor(1, 1), &mut pair.rng);
    assert_eq!(pair.receive(&wrong).unwrap().status, SenderStatus::Failed);
    let right = pair.a.seal_answering(Kind::Hello, Some(actor(2, 1)), Some(nonce), b"").unwrap();
    assert_eq!(pair.receive(&right).unwrap().status, SenderStatus::Accepted);
    assert_eq!(pair.receive(&sent), Err(Reason::Replay), "it was recorded before the challenge");
    assert_eq!(pair.receive(&right), Err(Reason::Replay));
}

#[test]
fn an_answer_counts_once_and_for_ten_seconds() {
    let mut pair = Pair::established();
    let nonce = pair.b.challenge(pair.now, actor(1, 1), &mut pair.rng);
    let to = Some(actor(2, 1));
    let first = pair.a.seal_answering(Kind::Hello, to, Some(nonce), b"").unwrap();
    let again = pair.a.seal_answering(Kind::Hello, to, Some(nonce), b"").unwrap();
    assert_eq!(pair.receive(&first).unwrap().status, SenderStatus::Confirmed);
    assert_eq!(pair.receive(&again).unwrap().status, SenderStatus::Known);

    let mut pair = Pair::new();
    let nonce = pair.b.challenge(pair.now, actor(1, 1), &mut pair.rng);
    let late = pair.a.seal_answering(Kind::Hello, to, Some(nonce), b"").unwrap();
    pair.now += ANSWERABLE;
    assert_eq!(pair.receive(&late).unwrap().status, SenderStatus::Failed);
}

#[test]
fn what_was_sealed_after_the_challenge_counts_in_any_order_and_what_was_before_never() {
    let mut pair = Pair::new();
    let recorded = pair.send(b"before");
    let nonce = pair.b.challenge(pair.now, actor(1, 1), &mut pair.rng);
    let to = Some(actor(2, 1));
    let [one, two, three] = [b"1", b"2", b"3"]
        .map(|sent| pair.a.seal_answering(Kind::Meta, to, Some(nonce), sent).unwrap());
    assert_eq!(pair.receive(&two).unwrap().status, SenderStatus::Accepted);
    assert_eq!(pair.receive(&one).unwrap().payload, b"1");
    assert_eq!(pair.receive(&three).unwrap().payload, b"3");
    for old in [recorded, one, two, three] {
        assert_eq!(pair.receive(&old), Err(Reason::Replay));
    }
}

#[test]
fn a_restarted_receiver_knows_no_boot_and_nothing_recorded_before_counts() {
    let mut pair = Pair::established();
    let received = pair.send(b"heard");
    pair.receive(&received).unwrap();
    let missed = pair.send(b"missed");
    // Restart the node. Its ID persists on disk.
    pair.b = PeerSessions::new(actor(2, 2), "default", ring(&[1]));
    for recorded in [received, missed] {
        assert_eq!(pair.receive(&recorded).unwrap().status, SenderStatus::Unknown);
    }
    assert!(!pair.b.knows(actor(1, 1)));
}

#[test]
fn only_the_recipient_with_the_same_key_and_label_opens() {
    let mut pair = Pair::established();
    let sent = pair.send(b"hello");
    let elsewhere = |own, label: &str, keys: &[u8]| {
        receive(&mut PeerSessions::new(own, label, ring(keys)), now(), &sent).map(|o| o.status)
    };
    let b = actor(2, 1);
    assert_eq!(elsewhere(b, "default", &[1]), Ok(SenderStatus::Unknown));
    assert_eq!(elsewhere(actor(3, 1), "default", &[1]), Err(Reason::BadSeal), "one for B at C");
    assert_eq!(elsewhere(b, "other", &[1]), Err(Reason::BadSeal));
    assert_eq!(elsewhere(b, "default", &[2]), Err(Reason::UnknownKey));
    let same_name = Arc::new(Keyring::new([7; 16], Key::new(id(1), [9; 32])));
    let mut wrong_key = PeerSessions::new(b, "default", same_name);
    assert_eq!(receive(&mut wrong_key, pair.now, &sent), Err(Reason::BadSeal));
}

#[test]
fn a_forged_sender_changes_nothing_for_the_true_one() {
    let mut pair = Pair::established();
    let mut forged = pair.send(b"hello");
    // If accepted, a far higher sequence number would move the window past valid datagrams.
    forged[18] = 0xff;
    assert_eq!(pair.receive(&forged), Err(Reason::BadSeal));
    let sent = pair.send(b"hello");
    assert_eq!(pair.receive(&sent).unwrap().status, SenderStatus::Known);
}

#[test]
fn keys_rotate_and_known_boots_stay_known() {
    let mut pair = Pair::established();
    let send = |pair: &mut Pair| {
        let sent = pair.send(b"hello");
        pair.receive(&sent).map(|opened| opened.status)
    };
    pair.a.rekey(ring(&[1, 2]));
    assert_eq!(send(&mut pair), Ok(SenderStatus::Known));
    pair.b.rekey(ring(&[1, 2]));
    pair.a.rekey(ring(&[2, 1]));
    assert_eq!(send(&mut pair), Ok(SenderStatus::Known));
    pair.b.rekey(ring(&[2, 1]));
    pair.b.rekey(ring(&[2]));
    assert_eq!(send(&mut pair), Ok(SenderStatus::Known));
    pair.a.rekey(ring(&[1, 2]));
    assert_eq!(send(&mut pair), Err(Reason::UnknownKey));
}

#[test]
fn a_challenge_is_answered_until_its_maker_sends() {
    let mut pair = Pair::established();
    let nonce = pair.a.challenge(pair.now, actor(2, 1), &mut pair.rng);
    let to = Some(actor(1, 1));
    let answer = pair.b.seal_answering(Kind::Hello, to, Some(nonce), b"").unwrap();
    receive(&mut pair.a, pair.now, &answer).unwrap();
    pair.a.owe_answer(actor(2, 1), 99);
    let answers = |bytes: &[u8]| Head::read(bytes).unwrap().answers();
    assert!(answers(&pair.send(b"")) && answers(&pair.send(b"")));
    let sent = pair.b.seal(Kind::Meta, to, b"").unwrap();
    receive(&mut pair.a, pair.now, &sent).unwrap();
    assert!(!answers(&pair.send(b"")));
}

#[test]
fn a_key_is_kept_only_after_a_datagram_was_authentic() {
    let mut pair = Pair::established();
    let sent = pair.send(b"hello");
    let head = Head::read(&sent).unwrap();
    assert!(!pair.b.needs_new_key(&head));
    let mut unknown = PeerSessions::new(actor(9, 9), "default", ring(&[1]));
    let sent = unknown.seal(Kind::Meta, Some(actor(2, 1)), b"hello").unwrap();
    for _ in 0..3 {
        let head = Head::read(&sent).unwrap();
        assert!(pair.b.needs_new_key(&head));
        pair.receive(&sent).unwrap();
    }
    assert_eq!(pair.b.len(), 1);
}

#[test]
fn boots_and_challenges_are_bounded() {
    let mut pair = Pair::new();
    for node in 0..MOST_KNOWN as u64 + 100 {
        let from = actor(node + 10, 1);
        let mut peer = PeerSessions::new(from, "default", ring(&[1]));
        let nonce = pair.b.challenge(pair.now, from, &mut pair.rng);
        let answer = peer.seal_answering(Kind::Hello, Some(actor(2, 1)), Some(nonce), b"");
        pair.receive(&answer.unwrap()).unwrap();
    }
    assert_eq!(pair.b.len(), MOST_KNOWN);
    for node in 0..2 * MOST_CHALLENGES as u64 {
        pair.b.challenge(pair.now, actor(node + 100_000, 1), &mut pair.rng);
    }
    assert_eq!(pair.b.challenges.len(), MOST_CHALLENGES);
    pair.b.expire(pair.now + FORGOTTEN);
    assert!(pair.b.is_empty() && pair.b.challenges.is_empty());
}

proptest! {
    #[test]
    fn no_bytes_panic_and_none_are_accepted(bytes in vec(any::<u8>(), 0..1300)) {
        let mut pair = Pair::established();
        let _ = pair.receive(&bytes);
        // Repeat with the same bytes after a valid header.
        let mut behind = pair.send(b"")[..24].to_vec();
        behind.extend_from_slice(&bytes);
        prop_assert!(pair.receive(&behind).is_err());
    }

    #[test]
    fn a_flipped_bit_is_always_noticed(
        content in vec(any::<u8>(), 0..200), at in any::<prop::sample::Index>(), bit in 0..8u8
    ) {
        let mut pair = Pair::established();
        let mut sent = pair.send(&content);
        let at = at.index(sent.len());
        sent[at] ^= 1 << bit;
        prop_assert!(pair.receive(&sent).is_err());
    }
}
