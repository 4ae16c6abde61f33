//! Records which event sources have woken a task, so that the task does not have to poll the others.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::task::{Context, Wake, Waker};

use parking_lot::Mutex;

/// One waker for each of a task's event sources. All sources start as woken.
#[derive(Debug)]
pub struct WakeSet {
    wakers: Vec<Waker>,
    shared: Arc<Shared>,
    /// A copy of the shared waker, which can be compared without the lock.
    task: Waker,
}

#[derive(Debug)]
struct Shared {
    /// One bit for each source.
    woken: AtomicU64,
    task: Mutex<Waker>,
}

struct SourceWaker {
    shared: Arc<Shared>,
    source: usize,
}

impl WakeSet {
    /// Creates the wakers for `count` sources, which must be fewer than 64.
    pub fn new(count: usize) -> Self {
        let task = Waker::noop().clone();
        let woken = AtomicU64::new((1 << count) - 1);
        let shared = Arc::new(Shared { woken, task: Mutex::new(task.clone()) });
        let wakers = (0..count)
            .map(|source| {
                Waker::from(Arc::new(SourceWaker { shared: Arc::clone(&shared), source }))
            })
            .collect();
        WakeSet { wakers, shared, task }
    }

    /// The waker with which to poll `source`.
    #[inline]
    pub fn waker(&self, source: usize) -> &Waker {
        &self.wakers[source]
    }

    /// Includes `source` in the next [`WakeSet::take`], without waking the task.
    pub fn mark(&self, source: usize) {
        self.shared.mark(source);
    }

    /// Returns the sources that were woken since the last call. Later wakeups wake the task of `cx`.
    #[inline]
    pub fn take(&mut self, cx: &Context<'_>) -> impl Iterator<Item = usize> + use<> {
        if !self.task.will_wake(cx.waker()) {
            self.task.clone_from(cx.waker());
            self.shared.task.lock().clone_from(cx.waker());
        }
        let woken = &self.shared.woken;
        let mut bits = if woken.load(Relaxed) == 0 { 0 } else { woken.swap(0, Acquire) };
        std::iter::from_fn(move || {
            if bits == 0 {
                return None;
            }
            let source = bits.trailing_zeros() as usize;
            bits &= !(1 << source);
            Some(source)
        })
    }
}

impl Shared {
    fn mark(&self, source: usize) {
        self.woken.fetch_or(1 << source, Release);
    }
}

impl Wake for SourceWaker {
    fn wake(self: Arc<Self>) {
        self.shared.mark(self.source);
        self.shared.task.lock().wake_by_ref();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_woken_and_marked_sources_are_reported() {
        let (mut task, mut sources) = (WakeSet::new(1), WakeSet::new(3));
        let waker = task.waker(0).clone();
        let cx = Context::from_waker(&waker);
        let mut is_task_woken = || task.take(&Context::from_waker(Waker::noop())).count() == 1;
        assert!(is_task_woken());
        assert_eq!(Vec::from_iter(sources.take(&cx)), [0, 1, 2]);

        sources.mark(2);
        assert!(!is_task_woken());
        sources.waker(0).wake_by_ref();
        assert!(is_task_woken());
        assert_eq!(Vec::from_iter(sources.take(&cx)), [0, 2]);
        assert_eq!(sources.take(&cx).count(), 0);
    }
}
