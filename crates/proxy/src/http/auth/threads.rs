//! The threads that verify passwords. One verification can occupy a CPU for a second, so it never
//! runs on a worker. The threads are few and have low priority, and their queue is bounded.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tidegate_net::lower_thread_priority;

/// Each queued job takes a few hundred bytes. A job whose waiters have timed out is skipped.
const MAX_QUEUED: usize = 512;
/// A client that tries many passwords must not lock others out. At 50 ms each, its last job waits
/// for 3 seconds.
const MAX_QUEUED_PER_CLIENT: usize = 64;
/// An idle thread exits after this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce() + Send>;

/// Threads for password verification. They start on demand, up to half the CPUs and at most 8.
pub struct PasswordThreads {
    max_threads: usize,
    state: Mutex<State>,
    job_available: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<(IpAddr, Job)>,
    thread_count: usize,
    idle_count: usize,
    /// The client whose job started last. Other clients go first.
    last_client: Option<IpAddr>,
}

impl State {
    /// Dequeues the oldest job of a client other than the one served last, or else the oldest job.
    /// This keeps one client from starving the others.
    fn next_job(&mut self) -> Option<Job> {
        let other_client_index =
            self.queue.iter().position(|(client, _)| Some(*client) != self.last_client);
        let (client, job) = self.queue.remove(other_client_index.unwrap_or(0))?;
        self.last_client = Some(client);
        Some(job)
    }
}

impl Default for PasswordThreads {
    fn default() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        PasswordThreads {
            max_threads: cores.div_ceil(2).min(8),
            state: Mutex::default(),
            job_available: Condvar::new(),
        }
    }
}

impl PasswordThreads {
    /// Queues `job`. Returns `false` if the queue is full, overall or for `client`, or if no thread
    /// can be started.
    pub(super) fn try_submit(
        self: &Arc<Self>,
        client: IpAddr,
        job: impl FnOnce() + Send + 'static,
    ) -> bool {
        let mut state = self.state.lock();
        let client_job_count = state.queue.iter().filter(|(other, _)| *other == client).count();
        if state.queue.len() >= MAX_QUEUED || client_job_count >= MAX_QUEUED_PER_CLIENT {
            return false;
        }
        // Another thread is needed if the jobs that are already queued will occupy all idle
        // threads.
        if state.idle_count <= state.queue.len() && state.thread_count < self.max_threads {
            let this = Arc::clone(self);
            let thread = thread::Builder::new().name("passwords".to_owned());
            match thread.spawn(move || this.run_jobs()) {
                Ok(_) => state.thread_count += 1,
                Err(_) if state.thread_count == 0 => return false,
                // An existing thread will run the job later.
                Err(_) => {}
            }
        }
        state.queue.push_back((client, Box::new(job)));
        self.job_available.notify_one();
        true
    }

    /// The loop of a password thread: runs queued jobs, and exits after `IDLE_TIMEOUT` without any.
    fn run_jobs(&self) {
        lower_thread_priority();
        let mut state = self.state.lock();
        loop {
            if let Some(job) = state.next_job() {
                drop(state);
                // The panic hook has logged the panic, and other clients' jobs must still run.
                let _ = catch_unwind(AssertUnwindSafe(job));
                state = self.state.lock();
                continue;
            }
            state.idle_count += 1;
            let timed_out = self.job_available.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
            state.idle_count -= 1;
            if timed_out && state.queue.is_empty() {
                state.thread_count -= 1;
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn client_with_many_jobs_does_not_starve_others() {
        let (sender, receiver) = mpsc::channel();
        let mut state = State::default();
        for client in [1, 1, 1, 1, 2, 3] {
            let sender = sender.clone();
            let job = Box::new(move || sender.send(client).unwrap());
            state.queue.push_back((IpAddr::from([192, 0, 2, client]), job));
        }
        while let Some(job) = state.next_job() {
            job();
        }
        assert_eq!(receiver.try_iter().collect::<Vec<u8>>(), [1, 2, 1, 3, 1, 1]);
    }

    /// Two blocking jobs occupy both threads while the queue fills up to its per-client and total
    /// limits. The two jobs then panic, and all queued jobs must still run.
    #[test]
    fn threads_and_queue_are_bounded_and_survive_a_panic() {
        let threads = Arc::new(PasswordThreads { max_threads: 2, ..PasswordThreads::default() });
        let (started_tx, started_rx) = mpsc::channel();
        let (release_tx, release_rx) = mpsc::channel::<()>();
        let release_rx = Arc::new(Mutex::new(release_rx));
        let blocking_job = |started_tx: mpsc::Sender<()>| {
            let release_rx = Arc::clone(&release_rx);
            move || {
                started_tx.send(()).unwrap();
                let _ = release_rx.lock().recv();
                panic!("simulated job panic");
            }
        };
        let client = |last_octet: usize| IpAddr::from([192, 0, 2, last_octet as u8]);
        for _ in 0..2 {
            assert!(threads.try_submit(client(0), blocking_job(started_tx.clone())));
            started_rx.recv().unwrap();
        }
        let (done_tx, done_rx) = mpsc::channel();
        for n in 0..MAX_QUEUED {
            let done_tx = done_tx.clone();
            assert!(
                threads.try_submit(client(n / MAX_QUEUED_PER_CLIENT), move || done_tx
                    .send(n)
                    .unwrap())
            );
            assert!(
                n + 1 < MAX_QUEUED_PER_CLIENT || !threads.try_submit(client(0), || {}),
                "the per-client queue limit must apply"
            );
        }
        assert!(!threads.try_submit(client(9), || {}), "the total queue limit must apply");
        assert!(done_rx.try_recv().is_err(), "more than two jobs are running");
        drop(release_tx);
        let mut completed: Vec<_> = done_rx.iter().take(MAX_QUEUED).collect();
        completed.sort_unstable();
        assert!(completed.into_iter().eq(0..MAX_QUEUED));
        assert_eq!(threads.state.lock().thread_count, 2);
    }
}
