//! The threads that verify passwords. One verification can occupy a CPU for a second, so it never
//! runs on a worker. The threads are few and have low priority, and their queue is bounded.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::net::lower_thread_priority;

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
    work: Condvar,
}

#[derive(Default)]
struct State {
    waiting: VecDeque<(IpAddr, Job)>,
    threads: usize,
    idle: usize,
    /// The client whose job started last. Other clients go first.
    last: Option<IpAddr>,
}

impl State {
    fn next(&mut self) -> Option<Job> {
        let other = self.waiting.iter().position(|(client, _)| Some(*client) != self.last);
        let (client, job) = self.waiting.remove(other.unwrap_or(0))?;
        self.last = Some(client);
        Some(job)
    }
}

impl Default for PasswordThreads {
    fn default() -> Self {
        let cores = thread::available_parallelism().map_or(1, usize::from);
        PasswordThreads {
            max_threads: cores.div_ceil(2).min(8),
            state: Mutex::default(),
            work: Condvar::new(),
        }
    }
}

impl PasswordThreads {
    /// Queues `job`. Returns `false` if the queue is full, overall or for `client`, or if no thread
    /// can be started.
    pub(super) fn run(
        self: &Arc<Self>,
        client: IpAddr,
        job: impl FnOnce() + Send + 'static,
    ) -> bool {
        let mut state = self.state.lock();
        let from_client = state.waiting.iter().filter(|(other, _)| *other == client).count();
        if state.waiting.len() >= MAX_QUEUED || from_client >= MAX_QUEUED_PER_CLIENT {
            return false;
        }
        if state.idle <= state.waiting.len() && state.threads < self.max_threads {
            let own = Arc::clone(self);
            let thread = thread::Builder::new().name("passwords".to_owned());
            match thread.spawn(move || own.serve()) {
                Ok(_) => state.threads += 1,
                Err(_) if state.threads == 0 => return false,
                Err(_) => {}
            }
        }
        state.waiting.push_back((client, Box::new(job)));
        self.work.notify_one();
        true
    }

    fn serve(&self) {
        lower_thread_priority();
        let mut state = self.state.lock();
        loop {
            if let Some(job) = state.next() {
                drop(state);
                // The panic hook has logged the panic, and other clients' jobs must still run.
                let _ = catch_unwind(AssertUnwindSafe(job));
                state = self.state.lock();
                continue;
            }
            state.idle += 1;
            let timed_out = self.work.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
            state.idle -= 1;
            if timed_out && state.waiting.is_empty() {
                state.threads -= 1;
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
    fn a_client_with_many_checks_does_not_hold_up_another() {
        let (sender, receiver) = mpsc::channel();
        let mut state = State::default();
        for client in [1, 1, 1, 1, 2, 3] {
            let sender = sender.clone();
            let job = Box::new(move || sender.send(client).unwrap());
            state.waiting.push_back((IpAddr::from([192, 0, 2, client]), job));
        }
        while let Some(job) = state.next() {
            job();
        }
        assert_eq!(receiver.try_iter().collect::<Vec<u8>>(), [1, 2, 1, 3, 1, 1]);
    }

    #[test]
    fn threads_and_queue_are_bounded_and_survive_a_panic() {
        let threads = Arc::new(PasswordThreads { max_threads: 2, ..PasswordThreads::default() });
        let (begin, begun) = mpsc::channel();
        let (go_on, wait) = mpsc::channel::<()>();
        let wait = Arc::new(Mutex::new(wait));
        let held = |begin: mpsc::Sender<()>| {
            let wait = Arc::clone(&wait);
            move || {
                begin.send(()).unwrap();
                let _ = wait.lock().recv();
                panic!("as it may happen");
            }
        };
        let client = |last: usize| IpAddr::from([192, 0, 2, last as u8]);
        for _ in 0..2 {
            assert!(threads.run(client(0), held(begin.clone())));
            begun.recv().unwrap();
        }
        let (done, all_done) = mpsc::channel();
        for n in 0..MAX_QUEUED {
            let done = done.clone();
            assert!(threads.run(client(n / MAX_QUEUED_PER_CLIENT), move || done.send(n).unwrap()));
            assert!(
                n + 1 < MAX_QUEUED_PER_CLIENT || !threads.run(client(0), || {}),
                "too many of one"
            );
        }
        assert!(!threads.run(client(9), || {}), "too many wait");
        assert!(all_done.try_recv().is_err(), "more than two run");
        drop(go_on);
        let mut served: Vec<_> = all_done.iter().take(MAX_QUEUED).collect();
        served.sort_unstable();
        assert!(served.into_iter().eq(0..MAX_QUEUED));
        assert_eq!(threads.state.lock().threads, 2);
    }
}
