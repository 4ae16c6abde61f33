//! Connects the handshakes that wait for an on-demand certificate to the control thread.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tidegate_acme::{AskGate, DemandOutcome, is_orderable};
use tidegate_base::common::time;
use tidegate_net::tls::OnDemandSource;
use tokio::sync::{Notify, watch};

use super::validations::HttpValidations;

/// Maximum time for which a handshake waits.
pub(super) const MAX_WAIT: Duration = Duration::from_secs(25);
/// Maximum wait after a shutdown has closed the listeners. The CA can no longer reach this node, but
/// a validated order or a peer's order may still finish.
const SHUTDOWN_WAIT: Duration = Duration::from_secs(3);
/// Maximum number of handshakes that wait for one name.
const MAX_WAITERS_PER_NAME: usize = 1024;
/// Beyond this number of waiting handshakes, only the first handshake for each name waits.
const MAX_WAITERS: usize = 4096;

/// The waiting handshakes of all workers.
pub(super) struct WaitingHandshakes {
    requests: Mutex<NameRequests>,
    pub(super) validations: HttpValidations,
    has_requests: Notify,
    is_shutting_down: watch::Sender<bool>,
    waiters: tokio::sync::Semaphore,
    outcomes: [AtomicU64; DemandOutcome::ALL.len()],
}

#[derive(Default)]
struct NameRequests {
    gate: AskGate,
    /// Each of these has a permit of the gate, which bounds their number.
    unstarted: Vec<(String, IpAddr)>,
    unfinished: HashMap<String, watch::Sender<DemandOutcome>>,
}

impl WaitingHandshakes {
    pub(super) fn new(validations: HttpValidations) -> Self {
        WaitingHandshakes {
            requests: Mutex::default(),
            validations,
            has_requests: Notify::new(),
            is_shutting_down: watch::Sender::new(false),
            waiters: tokio::sync::Semaphore::new(MAX_WAITERS),
            outcomes: Default::default(),
        }
    }

    /// Sets the limit, and forgets the cached denials.
    pub(super) fn configure(&self, max_asks_per_second: u32) {
        self.requests.lock().gate.configure(max_asks_per_second, rand::random());
    }

    /// Returns the new names and their clients. Each needs a call of `release` and of `finish`.
    pub(super) async fn next_requests(&self) -> Vec<(String, IpAddr)> {
        self.has_requests.notified().await;
        std::mem::take(&mut self.requests.lock().unstarted)
    }

    /// Lets `client` request another name.
    pub(super) fn release(&self, client: IpAddr) {
        self.requests.lock().gate.release(client);
    }

    /// Resumes the handshakes for `name`.
    pub(super) fn finish(&self, name: &str, outcome: DemandOutcome) {
        let mut requests = self.requests.lock();
        requests.gate.remember(name, outcome, time::now());
        if let Some(sender) = requests.unfinished.remove(name) {
            sender.send_replace(outcome);
        }
    }

    /// Limits all current and future waits to `SHUTDOWN_WAIT`.
    pub(super) fn shut_down(&self) {
        self.is_shutting_down.send_replace(true);
    }

    /// The number of handshakes that have had `outcome`.
    pub(super) fn count(&self, outcome: DemandOutcome) -> u64 {
        self.outcomes[outcome as usize].load(Relaxed)
    }

    /// Waits for the outcome of the request for `name`, which is `NotReady` after a timeout.
    async fn wait(&self, name: &str, client: IpAddr) -> DemandOutcome {
        // Without a permit, a handshake can still start a request, but cannot join a running one.
        let permit = self.waiters.try_acquire();
        let mut receiver = match self.subscribe(name, client, permit.is_ok()) {
            Ok(receiver) => receiver,
            Err(outcome) => return outcome,
        };
        tokio::select! {
            _ = tokio::time::timeout(MAX_WAIT, receiver.changed()) => {}
            true = self.validations.detect_stall(name) => {}
            () = self.shutdown_deadline() => {}
        }
        *receiver.borrow()
    }

    async fn shutdown_deadline(&self) {
        let _ = self.is_shutting_down.subscribe().wait_for(|is_set| *is_set).await;
        tokio::time::sleep(SHUTDOWN_WAIT).await;
    }

    /// Starts a request for `name`, or joins the running request.
    fn subscribe(
        &self,
        name: &str,
        client: IpAddr,
        may_join: bool,
    ) -> Result<watch::Receiver<DemandOutcome>, DemandOutcome> {
        if !is_orderable(name) {
            return Err(DemandOutcome::InvalidName);
        }
        let mut requests = self.requests.lock();
        if let Some(sender) = requests.unfinished.get(name) {
            if !may_join || sender.receiver_count() >= MAX_WAITERS_PER_NAME {
                return Err(DemandOutcome::NotReady);
            }
            return Ok(sender.subscribe());
        }
        requests.gate.acquire(name, client, time::now())?;
        let (sender, receiver) = watch::channel(DemandOutcome::NotReady);
        requests.unfinished.insert(name.to_owned(), sender);
        requests.unstarted.push((name.to_owned(), client));
        self.has_requests.notify_one();
        Ok(receiver)
    }
}

impl OnDemandSource for WaitingHandshakes {
    fn obtain<'a>(
        &'a self,
        name: &'a str,
        client: IpAddr,
    ) -> BoxFuture<'a, Result<(), &'static str>> {
        Box::pin(async move {
            let outcome = self.wait(name, client).await;
            self.outcomes[outcome as usize].fetch_add(1, Relaxed);
            if outcome == DemandOutcome::Issued { Ok(()) } else { Err(outcome.label()) }
        })
    }

    fn request(&self, name: &str, client: IpAddr) {
        // If the gate rejects the request, a later handshake repeats it.
        let _ = self.subscribe(name, client, false);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn request_starts_one_order_without_waiting() {
        let (waiting, client) =
            (WaitingHandshakes::new(HttpValidations::default()), IpAddr::from([127, 0, 0, 1]));
        waiting.configure(200);
        waiting.request("a.test", client);
        waiting.request("a.test", client);
        let started = waiting.next_requests().now_or_never();
        assert_eq!(started, Some(vec![("a.test".to_owned(), client)]));
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_ends_current_and_later_waits() {
        let (waiting, client) =
            (WaitingHandshakes::new(HttpValidations::default()), IpAddr::from([127, 0, 0, 1]));
        waiting.configure(200);
        let mut current = waiting.obtain("a.test", client);
        assert_eq!(current.as_mut().now_or_never(), None);
        waiting.shut_down();
        for handshake in [current, waiting.obtain("b.test", client)] {
            let result = tokio::time::timeout(SHUTDOWN_WAIT * 2, handshake).await;
            assert_eq!(result, Ok(Err("not_ready")));
        }
    }
}
