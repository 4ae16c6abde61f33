//! Exceeds a fast rate limit, for which the default consistency selects leases.

use std::thread;
use std::time::Duration;

use super::FAST_PORT;
use super::record::Burst;
use crate::faults::clients::{connect_locally, exchange};
use crate::faults::machine::Machine;
use crate::faults::testbed::Testbed;

pub(in crate::faults) const RATE: usize = 10;
pub(in crate::faults) const BURST: usize = 40;
/// In seconds. Each node alone receives more requests in this time than the limit admits.
const LENGTH: f64 = 2.0;
const PAUSE: Duration = Duration::from_millis(15);

/// Returns whether any request was admitted.
pub(in crate::faults) fn send(bed: &Testbed) -> bool {
    let start = bed.now();
    let header = format!("X-Burst: {start}\r\n");
    let send_to = |machine: &Machine| {
        machine.host.enter();
        let mut outcomes = Vec::new();
        while bed.now() < start + LENGTH {
            if let Some(stream) = connect_locally(FAST_PORT) {
                let response = exchange(stream, "GET /", &header, "");
                outcomes.push(response.map(|(status, _)| status == 200));
            }
            thread::sleep(PAUSE);
        }
        outcomes
    };
    let (span, outcomes) = bed.timed(|| {
        thread::scope(|scope| {
            let clients: Vec<_> =
                bed.machines.iter().map(|machine| scope.spawn(|| send_to(machine))).collect();
            clients.into_iter().map(|client| client.join().unwrap()).collect()
        })
    });
    let burst = Burst { span, outcomes };
    let admitted: Vec<_> = (0..bed.machines.len()).map(|node| burst.admitted_by(node)).collect();
    bed.note(start, format!("burst until {:.2}, admitted by each node: {admitted:?}", span.end));
    bed.history.lock().lifecycle.bursts.push(burst);
    admitted.iter().any(|count| *count > 0)
}

impl Burst {
    pub(in crate::faults) fn admitted_by(&self, node: usize) -> usize {
        self.outcomes[node].iter().filter(|outcome| **outcome == Some(true)).count()
    }
}
