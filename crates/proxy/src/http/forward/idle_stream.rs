//! Detects a response whose backend has nothing to send, such as an event stream between events.
//! A fair queue does not count such a response against its client.

use std::pin::Pin;
use std::task::Context;
use std::time::Duration;

use tidegate_base::common::time;
use tokio::time::{Sleep, sleep};

use crate::upstream::Ticket;

/// Longer than the pauses in a generated response, and shorter than a heartbeat interval.
const IDLE_AFTER: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct IdleStreamWatch {
    /// Allocated on first use, because only pools with a fair queue need it.
    timer: Option<Pin<Box<Sleep>>>,
}

impl IdleStreamWatch {
    /// Updates `ticket` whenever the body has to wait. `is_busy` means that the body has made progress
    /// since the last call, or that it waits for the client.
    pub(super) fn update(&mut self, task: &mut Context<'_>, ticket: &Ticket, is_busy: bool) {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep(IDLE_AFTER)));
        if is_busy {
            timer.as_mut().reset((time::now() + IDLE_AFTER).into());
        }
        ticket.set_idle(timer.as_mut().poll(task).is_ready());
    }
}
