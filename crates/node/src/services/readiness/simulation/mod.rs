//! Runs the survey, the machine and the admission of peers through random faults, in virtual time.

mod barrier;
mod barrier_state;
mod host;
mod responses;
mod world;

use std::collections::BTreeSet;
use std::ops::Range;

use rand::RngExt as _;

use self::host::{Disk, GossipKey, HOSTS, History};
use self::world::{Checked, World};
use super::key_evidence::KeySource;
use super::machine::{FirstChange, Obstacle};
use super::seed_reports::Need;
use crate::admission::Origin;
use crate::state::TopicState;

const FAULTS_PER_RUN: usize = 30;
/// Exceeds the time for which an undecryptable datagram locks a node out.
const RECOVERY_TICKS: u32 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Stop,
    Restart,
    /// The host moves to a random network segment.
    Partition,
    ToggleDns,
    EmptyDisk,
    /// The host and its members get a new key, which the other hosts miss.
    RotateKey,
    /// The host gets the key of another host.
    CopyKey,
    GenerateKeyFile,
    /// The host is restored from the backup of another host.
    Restore,
    ForceFirstApply,
}

/// The faults that cannot create a second cluster come first.
const FAULTS: [Fault; 11] = [
    Fault::Stop,
    Fault::Restart,
    Fault::Restart,
    Fault::Partition,
    Fault::ToggleDns,
    Fault::EmptyDisk,
    Fault::RotateKey,
    Fault::CopyKey,
    Fault::GenerateKeyFile,
    Fault::Restore,
    Fault::ForceFirstApply,
];
const ORDINARY_FAULTS: usize = 8;

#[test]
fn cluster_recovers_from_ordinary_faults_without_a_repair() {
    let seen = simulate(0..10, &FAULTS[..ORDINARY_FAULTS]);
    assert_eq!(Vec::from_iter(seen), ["LockedOut", "LockedOutBySeeds", "TestingKeys", "Wait"]);
}

#[test]
fn restores_and_new_key_files_never_merge_clusters() {
    simulate(0..10, &FAULTS);
}

#[test]
#[ignore = "release: simulates 600 clusters"]
fn many_schedules_reach_every_obstacle_and_keep_the_invariants() {
    simulate(10..200, &FAULTS[..ORDINARY_FAULTS]);
    let seen = simulate(10..420, &FAULTS);
    let all = ["Foreign", "LockedOut", "LockedOutBySeeds", "Replaced", "TestingKeys", "Wait"];
    assert_eq!(Vec::from_iter(seen), all);
}

#[test]
fn mistyped_secret_locks_out_only_its_own_node() {
    for seed in 0..5 {
        let mut world = World::new(seed);
        world.hosts.iter_mut().for_each(|host| host.key_source = KeySource::Secret);
        start_cluster(&mut world).unwrap();
        // Most hosts have a mistyped secret, and start while the healthy host is down.
        (0..HOSTS).for_each(|index| world.stop(index));
        for index in 1..HOSTS {
            set_key(&mut world, index, GossipKey { file: index as u64, rotation: 0 });
        }
        world.restart(0);
        (0..100).try_for_each(|_| world.tick()).unwrap();
        assert_eq!(world.obstacles(0), [], "seed {seed}");

        (1..HOSTS - 1).for_each(|index| set_key(&mut world, index, GossipKey::default()));
        let is_locked_out = |world: &World| {
            matches!(world.obstacles(HOSTS - 1)[..], [Obstacle::LockedOut(_, KeySource::Secret)])
                && (0..HOSTS - 1).all(|index| world.obstacles(index).is_empty())
        };
        run_until(&mut world, "only the last host is locked out", is_locked_out).unwrap();
    }
}

/// Returns the kinds of obstacles that have occurred.
fn simulate(seeds: Range<u64>, faults: &[Fault]) -> BTreeSet<String> {
    let (mut seen, mut failures) = (BTreeSet::new(), Vec::new());
    for seed in seeds {
        let (mut world, mut log) = (World::new(seed), Vec::new());
        if let Err(error) = run(&mut world, faults, &mut log) {
            failures.push(format!("seed {seed}: {error}\n  {}", log.join("\n  ")));
        }
        seen.append(&mut world.seen);
    }
    failures.sort_by_key(String::len);
    assert!(failures.is_empty(), "{} runs failed:\n{}", failures.len(), failures.join("\n"));
    seen
}

fn run(world: &mut World, faults: &[Fault], log: &mut Vec<String>) -> Checked {
    start_cluster(world)?;
    for _ in 0..FAULTS_PER_RUN {
        let fault = faults[world.rng.random_range(0..faults.len())];
        let (index, other) = (world.rng.random_range(0..HOSTS), world.rng.random_range(0..HOSTS));
        let result = inject(world, fault, index, other);
        log.push(format!("{fault:?} {index} (other {other}): {}", describe(world)));
        result?;
        for _ in 0..world.rng.random_range(1..80) {
            world.tick()?;
        }
    }
    let may_split = faults.contains(&Fault::Restore);
    let result = recover(world, may_split);
    log.push(format!("end: {}", describe(world)));
    result
}

/// Starts the hosts one after the other, and makes a first change that needs no force.
fn start_cluster(world: &mut World) -> Checked {
    for index in 0..HOSTS {
        world.restart(index);
        for _ in 0..world.rng.random_range(0..50) {
            world.tick()?;
        }
    }
    run_until(world, "a new cluster is ready", |world| is_ready(world) && is_connected(world))?;
    let host = &world.hosts[0];
    let mut facts = host.facts(world.clock.now);
    facts.need = Some(Need::Rules);
    assert_eq!(host.process().machine.first_change(Need::Rules, &facts), FirstChange::Ordinary);
    world.found_cluster(0)?;
    run_until(world, "the first change has spread", has_state)?;
    for host in &mut world.hosts {
        host.disk.has_found_no_state = false;
    }
    Ok(())
}

fn inject(world: &mut World, fault: Fault, index: usize, other: usize) -> Checked {
    let id = world.new_id();
    let (host, other) = (&world.hosts[index], &world.hosts[other]);
    let is_last_copy = host.disk.has_api_keys
        && !world.hosts.iter().any(|peer| peer.index != index && peer.disk.has_api_keys);
    match fault {
        Fault::Stop => world.stop(index),
        Fault::Restart => world.restart(index),
        Fault::Partition => world.hosts[index].segment = world.rng.random_range(0..2),
        Fault::ToggleDns => world.hosts[index].has_dns ^= true,
        Fault::EmptyDisk if !is_last_copy => empty_disk(world, index),
        Fault::RotateKey => {
            for member in world.peers(index).into_iter().chain([index]) {
                world.hosts[member].key.rotation = id;
            }
        }
        Fault::CopyKey => {
            let key = other.key;
            set_key(world, index, key);
        }
        Fault::GenerateKeyFile => set_key(world, index, GossipKey { file: id, rotation: 0 }),
        Fault::Restore if other.disk.has_api_keys => {
            let members = other.disk.record.iter().flat_map(|record| record.trusted_nodes());
            let origin = Origin::new(id.to_string(), world.clock.unix_ms, members.collect());
            let history = other.disk.history.map(|history| History { restore: id, ..history });
            let (key, mut record) = (other.key, other.new_record(world.clock));
            record.set_origin(origin);
            let record = Some(record);
            world.hosts[index].key = key;
            world.hosts[index].disk =
                Disk { record, history, has_api_keys: true, is_waiting: false, ..Disk::empty(id) };
            world.restart(index);
        }
        Fault::ForceFirstApply if host.process.is_some() && host.disk.history.is_none() => {
            // The revision is active before the command returns.
            world.hosts[index].process_mut().has_rules = true;
            return world.found_cluster(index);
        }
        Fault::EmptyDisk | Fault::Restore | Fault::ForceFirstApply => {}
    }
    Ok(())
}

/// Repairs the network and the keys. If the hosts `may_split`, the operator also keeps only one
/// cluster, and follows the hints of the nodes that are not ready.
fn recover(world: &mut World, may_split: bool) -> Checked {
    let kept = world.hosts.iter().find(|host| host.disk.has_api_keys);
    let (key, history) = kept.map(|host| (host.key, host.disk.history)).unwrap_or_default();
    for index in 0..HOSTS {
        let spare = Disk::empty(world.new_id());
        let host = &mut world.hosts[index];
        (host.segment, host.has_dns) = (0, true);
        if host.disk.history.is_some() && host.disk.history != history {
            assert!(may_split);
            host.disk = spare;
            world.stop(index);
        }
    }
    for index in 0..HOSTS {
        set_key(world, index, key);
        if world.hosts[index].process.is_none() {
            world.restart(index);
        }
    }
    if !may_split {
        let is_healthy = |world: &World| {
            is_ready(world) && is_connected(world) && has_state(world) && is_current(world)
        };
        return run_until(world, "the cluster has recovered", is_healthy);
    }
    for _ in 0..2 {
        for _ in 0..200 {
            world.tick()?;
        }
        for index in 0..HOSTS {
            match (world.obstacles(index).is_empty(), world.hosts[index].disk.has_api_keys) {
                (true, _) => {}
                (false, true) => world.restart(index),
                (false, false) => empty_disk(world, index),
            }
        }
    }
    run_until(world, "the repaired cluster is ready", is_ready)
}

fn empty_disk(world: &mut World, index: usize) {
    world.hosts[index].disk = Disk::empty(world.new_id());
    world.restart(index);
}

/// A running node reloads a rotated key, but needs a restart for another key file.
fn set_key(world: &mut World, index: usize, key: GossipKey) {
    if std::mem::replace(&mut world.hosts[index].key, key).file != key.file {
        world.restart(index);
    }
}

fn run_until(world: &mut World, goal: &str, is_reached: impl Fn(&World) -> bool) -> Checked {
    for _ in 0..RECOVERY_TICKS {
        world.tick()?;
        if is_reached(world) {
            return Ok(());
        }
    }
    Err(format!("timed out until {goal}"))
}

fn is_ready(world: &World) -> bool {
    (0..HOSTS).all(|index| world.obstacles(index).is_empty())
}

fn is_connected(world: &World) -> bool {
    (0..HOSTS).all(|index| world.peers(index).len() + 1 == HOSTS)
}

fn is_current(world: &World) -> bool {
    world.hosts.iter().all(|host| host.process().barrier.search.lowest() == TopicState::Current)
}

fn has_state(world: &World) -> bool {
    world.hosts.iter().all(|host| host.disk.has_api_keys && host.process().has_rules)
}

/// Shows each host's ID, key, segment, cluster, members and obstacles.
fn describe(world: &World) -> String {
    let mut text = String::new();
    for host in &world.hosts {
        let (disk, GossipKey { file, rotation }) = (&host.disk, host.key);
        let history = disk.history.map(|history| (history.revision, history.restore));
        let process =
            host.process.as_ref().map(|_| (world.peers(host.index), world.obstacles(host.index)));
        text += &format!(
            "\n    id={} key={file}.{rotation} segment={} history={history:?} api_keys={} {process:?}",
            disk.id.0, host.segment, disk.has_api_keys
        );
    }
    text
}
