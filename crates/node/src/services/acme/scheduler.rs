//! Starts the due tasks that belong to this node, and keeps the disk and the peers up to date.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use tidegate_acme::{Entry, Queue, RecordId, RecordKey};
use tidegate_base::common::{NodeId, time};
use tidegate_cluster::MemberView;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::claim::Reservation;
use super::context::{Context, Role, actor};
use super::state::State;

/// Maximum number of concurrent tasks of each [`slot_group`] on one node.
const MAX_JOBS: usize = 8;
/// Minimum interval between rounds. It bounds their cost while many records change.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between rounds while a task is due.
const BUSY_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum interval between rounds.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between rounds on a node without names, which only expires its peers' records.
const UNUSED_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval between checks that the stored records still exist.
const LOSS_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between deletions of expired files.
const PRUNE_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Delay of the first deletion, which keeps it out of the way of the startup.
const FIRST_PRUNE_DELAY: Duration = Duration::from_secs(600);

/// Dropping the scheduler cancels its tasks.
struct Scheduler {
    context: Context,
    jobs: JoinSet<()>,
    /// At most one flush, deletion or check.
    disk: JoinSet<()>,
    pushes: JoinSet<()>,
    prune_at: Instant,
    loss_check_at: Instant,
}

/// Runs a scheduling round whenever a record changes, a task finishes or the interval passes, until
/// it is cancelled.
pub(super) async fn run(context: Context) {
    let mut scheduler = Scheduler {
        context,
        jobs: JoinSet::new(),
        disk: JoinSet::new(),
        pushes: JoinSet::new(),
        prune_at: time::now() + FIRST_PRUNE_DELAY,
        loss_check_at: time::now() + LOSS_CHECK_INTERVAL,
    };
    loop {
        let started = time::now();
        let interval = scheduler.run_round();
        // A round scans all records. This keeps it below 5% of the thread, however many there are.
        sleep(((time::now() - started) * 20).clamp(MIN_INTERVAL, IDLE_INTERVAL)).await;
        tokio::select! {
            () = sleep(interval) => {}
            () = scheduler.context.acme.wake.notified() => {}
            Some(_) = scheduler.jobs.join_next() => {}
        }
    }
}

impl Scheduler {
    /// Starts the disk writes, pushes and tasks that are due. Returns the maximum time
    /// until the next round.
    fn run_round(&mut self) -> Duration {
        self.reap();
        let (role, now_ms) = (self.context.role(), time::unix_ms());
        let (agenda, has_work) = {
            let mut state = self.context.acme.state.lock();
            self.context.acme.expire(&mut state, now_ms);
            let leftovers = state.leftovers(now_ms);
            let has_work = state.has_work();
            if state.is_loaded {
                let mut agenda = state.replica.agenda(now_ms);
                agenda.due.extend(leftovers.into_iter().map(|id| (id, Queue::Cleanup)));
                state.has_due_tasks = !agenda.due.is_empty();
                (Some(agenda), has_work)
            } else {
                // No task may start before the stored records have been read.
                (None, has_work)
            }
        };
        if role == Role::Detached {
            // The next process resumes the orders.
            self.jobs.abort_all();
        }
        if !has_work {
            return UNUSED_INTERVAL;
        }
        if role == Role::Detached {
            return BUSY_INTERVAL;
        }
        let Some(agenda) = agenda else { return BUSY_INTERVAL };
        let (local, peers) = self.context.members();
        self.start_disk_work();
        self.start_pushes();
        if role == Role::Active {
            self.start_jobs(&agenda.due, local, &peers);
        }
        if !agenda.due.is_empty() {
            return BUSY_INTERVAL;
        }
        match agenda.next_ms {
            Some(next_ms) => Duration::from_millis(next_ms - now_ms).min(IDLE_INTERVAL),
            None => IDLE_INTERVAL,
        }
    }

    /// Removes the finished tasks.
    fn reap(&mut self) {
        for tasks in [&mut self.jobs, &mut self.disk, &mut self.pushes] {
            while tasks.try_join_next().is_some() {}
        }
    }

    /// Starts the most urgent disk task, unless one is running: writing changed records, deleting
    /// expired files, or looking for lost files.
    fn start_disk_work(&mut self) {
        let acme = self.context.acme.clone();
        let has_unsaved = !acme.state.lock().unsaved.is_empty();
        if !self.disk.is_empty() {
            return;
        }
        if has_unsaved {
            self.disk.spawn(async move { acme.flush().await });
        } else if time::now() >= self.prune_at {
            self.prune_at = time::now() + PRUNE_INTERVAL;
            self.disk.spawn(async move { acme.prune().await });
        } else if time::now() >= self.loss_check_at {
            self.loss_check_at = time::now() + LOSS_CHECK_INTERVAL;
            self.disk.spawn(async move { acme.find_lost_files(false).await });
        }
    }

    fn start_pushes(&mut self) {
        let unsent = std::mem::take(&mut self.context.acme.state.lock().unsent);
        for id in unsent {
            let context = self.context.clone();
            self.pushes.spawn(async move { context.push(id).await });
        }
    }

    /// Starts the tasks for which it seems to be this node's turn. Each job confirms that with the
    /// peers.
    fn start_jobs(&mut self, due: &[(RecordId, Queue)], local: NodeId, peers: &[MemberView]) {
        let mut guard = self.context.acme.state.lock();
        let now = time::now();
        let state = &mut *guard;
        let versions =
            due.iter().filter_map(|(id, _)| Some((*id, state.replica.get(*id)?.record.version())));
        state.turns.update(versions, now);
        let mut used_slots = HashMap::<_, usize>::new();
        for (&id, &queue) in &state.running {
            *used_slots.entry(slot_group(state, id, queue)).or_default() += 1;
        }
        let mut reservations = Vec::new();
        for &(id, queue) in due {
            let used = used_slots.entry(slot_group(state, id, queue)).or_default();
            if *used >= MAX_JOBS {
                continue;
            }
            let Some(entry) = state.replica.get(id) else { continue };
            let account = RecordKey::account(&entry.record.key.directory).id();
            if state.paused.contains_key(&id) || state.paused_queues.contains_key(&(account, queue))
            {
                continue;
            }
            // Peers list only their configured records, so the account stands in for the others.
            let listed = if entry.is_on_demand { account } else { id };
            // Each higher-ranked candidate gets one turn before this node may start.
            let mut ahead = peers
                .iter()
                .filter(|peer| state.peers.is_candidate(actor(peer), listed, now))
                .filter(|peer| entry.rank(peer.node_id) > entry.rank(local));
            let is_turn_of_peer = ahead.nth(state.turns.passed(id, now)).is_some();
            if is_turn_of_peer || state.is_busy(id) {
                continue;
            }
            *used += 1;
            reservations.push(Reservation::new(&self.context, state, id, queue));
        }
        // A reservation locks the state when it is dropped.
        drop(guard);
        for reservation in reservations {
            self.jobs.spawn(reservation.run());
        }
    }
}

/// Identifies the tasks that share slots. Each DNS hook has its own, because its orders may wait for
/// each other.
fn slot_group(state: &State, id: RecordId, queue: Queue) -> (Queue, Option<String>) {
    (queue, state.replica.get(id).and_then(Entry::dns_hook).map(str::to_owned))
}
