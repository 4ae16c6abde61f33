//! Drives both directions of a relay and its timer, and determines how the relay ended.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep_until};

use super::closing::{STALL_TIMEOUT, reset_aborted_sockets};
use super::corked::Corked;
use super::direction::{Direction, TransferError, is_reset};
use super::liveness::{self, Liveness};
use super::transport::RelayIo;
use super::{ByteCounter, RelayEnd, RelayExtras, RelayOptions, Side};
use crate::Keepalive;
use tidegate_base::common::time;

/// Interval between byte count reports while data is flowing.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Delay before keepalive is enabled on the backend socket. Many relays end sooner.
const KEEPALIVE_DELAY: Duration = Duration::from_secs(5);

/// Interval between checks while the remaining data of a failed side is forwarded.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Both directions of one relay.
pub(super) struct Duplex<'a, M: ByteCounter> {
    up: Direction<'a>,
    down: Direction<'a>,
    /// The idle timeout in milliseconds, or 0 for none. This is smaller than a `Duration` and
    /// covers 49 days.
    idle_timeout_ms: u32,
    keepalive: Option<&'a Keepalive>,
    /// Whether keepalive has been enabled on the backend socket.
    keepalive_set: bool,
    last_active_at: Instant,
    reported_at: Instant,
    reported_bytes: (u64, u64),
    /// Whether the timer has the task's waker. `None` if the future may move between tasks.
    timer_has_waker: Option<bool>,
    /// Whether dropping the relay resets both connections.
    reset_on_drop: bool,
    first_eof: Option<Side>,
    /// The side that a write failed on. Data already received from it is still forwarded. Boxed
    /// because it is rare.
    write_failure: Option<Box<(Side, io::Error)>>,
    counter: &'a M,
}

impl<'a, M: ByteCounter> Duplex<'a, M> {
    /// With `reset_on_drop`, dropping an unfinished relay resets both connections.
    pub(super) fn new(
        options: &RelayOptions<'a>,
        extras: RelayExtras<'a>,
        counter: &'a M,
        reset_on_drop: bool,
    ) -> Self {
        let now = time::now();
        let mut up = Direction::new([options.upload[0], options.upload[1], extras.pacers[0]]);
        if extras.sets_nodelay {
            up.postpone_nodelay();
        }
        Duplex {
            up,
            down: Direction::new([options.download[0], options.download[1], extras.pacers[1]]),
            idle_timeout_ms: to_millis_ceil(options.idle_timeout),
            keepalive: options.keepalive.filter(|keepalive| !keepalive.idle.is_zero()),
            keepalive_set: false,
            last_active_at: now,
            reported_at: now,
            reported_bytes: (0, 0),
            timer_has_waker: options.one_task.then_some(false),
            reset_on_drop,
            first_eof: None,
            write_failure: None,
            counter,
        }
    }

    /// Creates a timer for the idle timeout or the first liveness check, whichever is earlier.
    pub(super) fn create_timer(&self) -> Option<Sleep> {
        Some(sleep_until((self.last_active_at + self.first_timer_delay()?).into()))
    }

    fn first_timer_delay(&self) -> Option<Duration> {
        let idle = (self.idle_timeout_ms > 0).then(|| self.idle_timeout());
        let keepalive_delay = self.keepalive.map(|keepalive| KEEPALIVE_DELAY.min(keepalive.idle));
        idle.into_iter().chain(keepalive_delay).min()
    }

    /// Whether the relay is unfinished and must reset both connections when dropped.
    pub(super) fn resets_on_drop(&self) -> bool {
        self.reset_on_drop
    }

    fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms.into())
    }

    /// Drives the relay until it ends, then sets the aborted sockets to send a reset on close.
    pub(super) fn poll<C: RelayIo, U: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut C,
        upstream: &mut U,
        timer: Pin<&mut Option<Sleep>>,
    ) -> Poll<RelayEnd> {
        let end = ready!(self.poll_both(cx, client, upstream, timer));
        self.reset_on_drop = false;
        reset_aborted_sockets(&end, client.socket(), upstream.socket());
        Poll::Ready(self.attribute_failure(end, client, upstream))
    }

    /// Transfers data in both directions, then checks whether the relay has finished or timed out.
    fn poll_both<C: RelayIo, U: RelayIo>(
        &mut self,
        cx: &mut Context<'_>,
        client: &mut C,
        upstream: &mut U,
        mut timer: Pin<&mut Option<Sleep>>,
    ) -> Poll<RelayEnd> {
        if self.counter.is_over() {
            return Poll::Ready(RelayEnd::Idle);
        }
        if self.counter.wants_progress() {
            self.report_bytes();
            self.counter.progress(self.last_active_at);
        }
        let mut active = false;
        let (mut up, mut down) = (None, None);
        // Most wakeups concern one direction. The other can be skipped unless the waker may change.
        let is_one_task = self.timer_has_waker.is_some();
        if !(is_one_task && self.up.is_idle(client)) {
            let is_last = self.down.is_finished() && self.write_failure.is_none();
            let polled = poll_direction(&mut self.up, cx, client, upstream, is_last, &mut active);
            up = self.record_write_failure(Side::Upstream, polled);
        }
        if !(is_one_task && self.down.is_idle(upstream)) {
            let is_last = self.up.is_finished() && self.write_failure.is_none();
            let polled = poll_direction(&mut self.down, cx, upstream, client, is_last, &mut active);
            down = self.record_write_failure(Side::Client, polled);
        }
        if active {
            self.record_activity();
            if self.is_write_blocked() {
                self.advance_peer_check(timer.as_mut());
            }
        }
        self.record_first_eof();
        match self.check_finished(up, down) {
            Some(end) => Poll::Ready(end),
            None => self.poll_timer(cx, client.socket(), upstream.socket(), timer),
        }
    }

    /// Handles the result of polling the direction that writes to `side`. A read error is returned.
    /// A write error is only stored, so that data already received from `side` is still forwarded,
    /// such as the response of a server that replies early and closes.
    fn record_write_failure(
        &mut self,
        side: Side,
        polled: Poll<Result<(), TransferError>>,
    ) -> Option<io::Error> {
        match polled {
            Poll::Ready(Err(TransferError::Read(error))) => Some(error),
            Poll::Ready(Err(TransferError::Write(error))) => {
                self.record_if_reset(side, &error);
                self.write_failure.get_or_insert_with(|| Box::new((side, error)));
                None
            }
            _ => None,
        }
    }

    /// If `error` means that `side` reset its connection, records that its data may be truncated.
    fn record_if_reset(&mut self, side: Side, error: &io::Error) {
        if is_reset(error) {
            self.direction_from(side).record_reset();
        }
    }

    /// Returns the direction that carries data from `side`.
    fn direction_from(&mut self, side: Side) -> &mut Direction<'a> {
        match side {
            Side::Client => &mut self.up,
            Side::Upstream => &mut self.down,
        }
    }

    /// Returns the result if the relay has finished. `up` and `down` are the read errors from the
    /// last poll.
    fn check_finished(
        &mut self,
        up: Option<io::Error>,
        down: Option<io::Error>,
    ) -> Option<RelayEnd> {
        let (client, upstream) = (up.map(|e| (Side::Client, e)), down.map(|e| (Side::Upstream, e)));
        if let Some((side, error)) = client.or(upstream) {
            return Some(self.failure_result(side, error));
        }
        if !(self.up.is_finished() && self.down.is_finished()) {
            return None;
        }
        Some(match self.write_failure.take() {
            Some(write_failure) => {
                let (side, error) = *write_failure;
                self.failure_result(side, error)
            }
            None => RelayEnd::Done { first: self.first_eof.unwrap_or(Side::Client) },
        })
    }

    /// Builds the result for a failure on `side`. An earlier write failure takes precedence.
    fn failure_result(&mut self, side: Side, error: io::Error) -> RelayEnd {
        let (side, error) =
            self.write_failure.take().map_or((side, error), |write_failure| *write_failure);
        RelayEnd::Failed { side, after_its_end: self.direction_from(side).has_read_eof(), error }
    }

    /// Attributes a failure to the side that caused it. When one side's stream is truncated, the
    /// truncation is forwarded and makes the other side fail too.
    fn attribute_failure<C: RelayIo, U: RelayIo>(
        &self,
        end: RelayEnd,
        client: &C,
        upstream: &U,
    ) -> RelayEnd {
        let truncated = match self.first_eof {
            Some(Side::Client) => !client.is_input_complete(false),
            Some(Side::Upstream) => !upstream.is_input_complete(false),
            None => false,
        };
        match (&end, self.first_eof) {
            (RelayEnd::Failed { side, .. }, Some(first)) if truncated && first != *side => {
                let error = io::ErrorKind::ConnectionAborted.into();
                RelayEnd::Failed { side: first, after_its_end: true, error }
            }
            _ => end,
        }
    }

    /// Restarts the idle timeout. Reports the byte counts once per `REPORT_INTERVAL`, and
    /// immediately after the backend's first bytes.
    fn record_activity(&mut self) {
        let now = time::now();
        self.last_active_at = now;
        // The first bytes from the backend show that it is serving, which load balancing needs to
        // know even if the session then stays idle.
        let is_first_reply = self.reported_bytes.1 == 0 && self.down.bytes_transferred() > 0;
        if is_first_reply || now.duration_since(self.reported_at) >= REPORT_INTERVAL {
            self.reported_at = now;
            self.report_bytes();
        }
    }

    fn record_first_eof(&mut self) {
        if self.first_eof.is_none() {
            self.first_eof = match (self.up.has_read_eof(), self.down.has_read_eof()) {
                (true, _) => Some(Side::Client),
                (false, true) => Some(Side::Upstream),
                (false, false) => None,
            };
        }
    }

    /// Reports the bytes transferred since the last report to the counter. Both tuples are
    /// (upload, download).
    fn report_bytes(&mut self) {
        let transferred = (self.up.bytes_transferred(), self.down.bytes_transferred());
        if transferred != self.reported_bytes {
            self.counter.moved(
                transferred.0 - self.reported_bytes.0,
                transferred.1 - self.reported_bytes.1,
            );
            self.reported_bytes = transferred;
        }
    }

    fn is_write_blocked(&self) -> bool {
        self.up.is_write_blocked() || self.down.is_write_blocked()
    }

    /// Brings the next check forward, because a blocked direction does not read and would miss a reset.
    fn advance_peer_check(&mut self, timer: Pin<&mut Option<Sleep>>) {
        let deadline = self.last_active_at + STALL_TIMEOUT;
        if let Some(timer) = timer.as_pin_mut()
            && timer.deadline().into_std() > deadline
        {
            timer.reset(deadline.into());
            self.timer_has_waker = self.timer_has_waker.map(|_| false);
        }
    }

    /// Polls the timer for the idle timeout and the dead-peer checks, and is ready if either ends
    /// the relay. Activity does not reset the timer. Instead, it is rearmed when it fires.
    fn poll_timer(
        &mut self,
        cx: &mut Context<'_>,
        client: Option<&TcpStream>,
        upstream: Option<&TcpStream>,
        timer: Pin<&mut Option<Sleep>>,
    ) -> Poll<RelayEnd> {
        let Some(mut timer) = timer.as_pin_mut() else { return Poll::Pending };
        // The timer already has the task's waker, so it need not be polled until it fires.
        if self.timer_has_waker == Some(true) && !timer.is_elapsed() {
            return Poll::Pending;
        }
        // The first poll registers the timer with the runtime, which a short relay never needs.
        if self.timer_has_waker == Some(false)
            && self.first_timer_delay().is_some_and(|delay| self.counter.has_alarm_within(delay))
        {
            return Poll::Pending;
        }
        self.timer_has_waker = self.timer_has_waker.map(|_| true);
        loop {
            ready!(timer.as_mut().poll(cx));
            let now = time::now();
            let idle_deadline =
                (self.idle_timeout_ms > 0).then(|| self.last_active_at + self.idle_timeout());
            if idle_deadline.is_some_and(|deadline| deadline <= now) {
                return Poll::Ready(RelayEnd::Idle);
            }
            let check_deadline = match self.keepalive {
                None => None,
                Some(keepalive) => match self.check_peers(keepalive, client, upstream, now) {
                    Ok(next_check) => Some(now + next_check),
                    Err(end) => return Poll::Ready(end),
                },
            };
            let Some(deadline) = idle_deadline.into_iter().chain(check_deadline).min() else {
                return Poll::Pending;
            };
            timer.as_mut().reset(deadline.into());
        }
    }

    /// Detects dead peers that no read would reveal: a peer that vanished silently, or one that is
    /// not being read because it has half-closed or the other side is applying backpressure.
    /// Returns the time until the next check.
    fn check_peers(
        &mut self,
        keepalive: &Keepalive,
        client: Option<&TcpStream>,
        upstream: Option<&TcpStream>,
        now: Instant,
    ) -> Result<Duration, RelayEnd> {
        if !std::mem::replace(&mut self.keepalive_set, true)
            && let Some(upstream) = upstream
        {
            // This fails only if the connection has already closed.
            let _ = keepalive.apply(&SockRef::from(upstream));
        }
        let keepalive = keepalive.effective();
        let stall_timeout = keepalive.interval.min(STALL_TIMEOUT);
        let is_idle = now.duration_since(self.last_active_at) >= stall_timeout;
        let mut next_check = keepalive.idle;
        if self.is_write_blocked() {
            next_check = next_check.min(stall_timeout);
        } else if self.up.is_finished() || self.down.is_finished() {
            next_check = next_check.min(keepalive.interval);
        }
        for (side, socket, other) in
            [(Side::Client, client, upstream), (Side::Upstream, upstream, client)]
        {
            let Some(socket) = socket else { continue };
            let state = liveness::check(socket, &keepalive);
            let error = match state {
                Liveness::Alive(delay) => {
                    next_check = next_check.min(delay);
                    continue;
                }
                Liveness::Dead => io::ErrorKind::TimedOut.into(),
                Liveness::Closed => match socket.take_error() {
                    Ok(Some(error)) => error,
                    // An earlier call has already consumed the error.
                    _ => io::ErrorKind::BrokenPipe.into(),
                },
            };
            // The peer closed cleanly, and its remaining data may still be in the receive queue.
            if state == Liveness::Closed
                && !is_reset(&error)
                && !self.direction_from(side).was_reset()
                && !self.direction_from(side).is_finished()
            {
                next_check = next_check.min(keepalive.interval);
                continue;
            }
            self.record_if_reset(side, &error);
            let direction = self.direction_from(side);
            // Keep forwarding a complete stream. Forward the rest of a truncated stream only while
            // the other side keeps reading.
            let is_stalled = is_idle
                && direction.is_write_blocked()
                && !other.is_some_and(|other| liveness::is_reading(other, stall_timeout));
            let truncated = direction.was_reset() && (state == Liveness::Dead || is_stalled);
            if direction.is_finished() || truncated {
                return Err(self.failure_result(side, error));
            }
            self.write_failure.get_or_insert_with(|| Box::new((side, error)));
            next_check = next_check.min(DRAIN_CHECK_INTERVAL);
        }
        Ok(next_check)
    }
}

impl<M: ByteCounter> Drop for Duplex<'_, M> {
    fn drop(&mut self) {
        self.report_bytes();
    }
}

/// Calls [`Direction::poll`], with `to` corked if the end of the input has already arrived.
fn poll_direction(
    direction: &mut Direction<'_>,
    cx: &mut Context<'_>,
    from: &mut impl RelayIo,
    to: &mut impl RelayIo,
    is_last: bool,
    active: &mut bool,
) -> Poll<Result<(), TransferError>> {
    if let Some(mut corked) = Corked::if_ending(from, to) {
        return direction.poll(cx, from, &mut corked, is_last, active);
    }
    direction.poll(cx, from, to, is_last, active)
}

/// Converts `timeout` to milliseconds. Rounds up, because 0 would mean "disabled".
fn to_millis_ceil(timeout: Duration) -> u32 {
    u32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(u32::MAX)
}
