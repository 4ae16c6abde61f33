//! Detects dead peers from the kernel's `TCP_INFO`.
//!
//! Keepalive probes are not sent while data is in flight; the kernel just retransmits for about 15
//! minutes. `TCP_USER_TIMEOUT` would give up sooner, but would also drop live peers that have
//! stopped reading, such as a paused download. `TCP_INFO` distinguishes the two, because a live
//! peer acknowledges retransmissions even when its window is closed.

use std::time::Duration;

use socket2::SockRef;
use tokio::net::TcpStream;

use crate::Keepalive;
use crate::tcp_info::tcp_info;

/// The kernel state `TCP_ESTABLISHED`, in which neither side has closed.
const ESTABLISHED: u8 = 1;
/// The kernel state `TCP_CLOSE`.
const CLOSED: u8 = 7;
/// This many consecutive unanswered segments indicate more than ordinary packet loss.
const MAX_UNANSWERED: u8 = 2;

/// The relevant fields of `TCP_INFO`.
#[derive(Clone, Copy, Debug, Default)]
struct TcpState {
    /// Whether the connection was reset or timed out.
    closed: bool,
    /// Segments that the peer has not acknowledged.
    unacked: u32,
    /// Unanswered retransmissions of the oldest segment.
    retransmits: u8,
    /// Unanswered keepalive or zero-window probes.
    probes: u8,
    /// The retransmission timeout.
    rto: Duration,
    /// Time since the peer last sent anything.
    silence: Duration,
}

/// The state of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Liveness {
    /// The connection is closed. The socket has an error, or had one.
    Closed,
    /// The peer is unresponsive.
    Dead,
    /// The peer appears to be alive. Check again after this delay.
    Alive(Duration),
}

/// Checks the peer of `socket`. `keepalive` must come from [`Keepalive::effective`]. For a live
/// peer, this takes one system call.
pub(super) fn check(socket: &TcpStream, keepalive: &Keepalive) -> Liveness {
    let unknown = Liveness::Alive(keepalive.idle);
    let Ok(state) = tcp_info(socket).map(TcpState::from) else { return unknown };
    let liveness = state.liveness(keepalive);
    // Without keepalive, no probes were sent, so silence proves nothing.
    let has_keepalive = || SockRef::from(socket).keepalive().unwrap_or(false);
    let conclusive = liveness == Liveness::Closed
        || state.silence < keepalive_timeout(keepalive)
        || has_keepalive();
    if conclusive { liveness } else { unknown }
}

/// Whether the connection is fully closed.
pub fn is_closed(socket: &TcpStream) -> bool {
    tcp_info(socket).is_ok_and(|info| info.tcpi_state == CLOSED)
}

/// Whether the connection is still open in both directions.
pub(super) fn is_open(socket: &TcpStream) -> bool {
    tcp_info(socket).is_ok_and(|info| info.tcpi_state == ESTABLISHED)
}

/// Whether the peer has accepted data within `period`. A slow reader does so long before the socket
/// becomes writable again.
pub(super) fn is_reading(socket: &TcpStream, period: Duration) -> bool {
    tcp_info(socket).is_ok_and(|info| {
        let is_retransmitting = info.tcpi_unacked > 0 && info.tcpi_backoff > 0;
        !is_retransmitting && Duration::from_millis(info.tcpi_last_data_sent.into()) < period
    })
}

/// Returns the period of silence after which keepalive declares a peer dead.
fn keepalive_timeout(Keepalive { idle, interval, count }: &Keepalive) -> Duration {
    *idle + *interval * *count
}

impl TcpState {
    /// Decides whether the peer is dead: silent for the full keepalive timeout, with repeated
    /// unacknowledged retransmissions or probes. `Alive` contains the delay until the next check.
    fn liveness(&self, keepalive: &Keepalive) -> Liveness {
        if self.closed {
            return Liveness::Closed;
        }
        let remaining = keepalive_timeout(keepalive).saturating_sub(self.silence);
        if !remaining.is_zero() {
            return Liveness::Alive(remaining);
        }
        // If the window closes while segments are in flight, they are resent as probes, which do
        // not count as retransmissions. A live peer answers each, so its silence stays below the
        // RTO.
        let unanswered = if self.unacked > 0 { self.retransmits } else { self.probes };
        if unanswered >= MAX_UNANSWERED && self.silence >= self.rto {
            Liveness::Dead
        } else {
            Liveness::Alive(keepalive.interval)
        }
    }
}

impl From<libc::tcp_info> for TcpState {
    fn from(info: libc::tcp_info) -> Self {
        let silence = info.tcpi_last_ack_recv.min(info.tcpi_last_data_recv);
        TcpState {
            closed: info.tcpi_state == CLOSED,
            unacked: info.tcpi_unacked,
            retransmits: info.tcpi_retransmits,
            probes: info.tcpi_probes,
            rto: Duration::from_micros(info.tcpi_rto.into()),
            silence: Duration::from_millis(silence.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEPALIVE: Keepalive =
        Keepalive { idle: Duration::from_secs(60), interval: Duration::from_secs(10), count: 6 };

    fn liveness_after(silence_secs: u64, state: TcpState) -> Liveness {
        TcpState { silence: Duration::from_secs(silence_secs), ..state }.liveness(&KEEPALIVE)
    }

    /// Simulates unanswered retransmissions, with exponential backoff from 200 ms to two minutes.
    fn retransmitting_for(seconds: u64) -> TcpState {
        let (mut rto, mut elapsed_ms, mut retransmits) = (200, 200, 0);
        while elapsed_ms <= seconds * 1000 {
            rto = (rto * 2).min(120_000);
            elapsed_ms += rto;
            retransmits += 1;
        }
        TcpState { unacked: 3, retransmits, rto: Duration::from_millis(rto), ..TcpState::default() }
    }

    #[test]
    fn unresponsive_peer_is_dead_after_the_keepalive_timeout() {
        for prior_silence in 0..60 {
            // The peer had been silent for `prior_silence` seconds when the segment was first sent.
            let liveness = |silence_secs: u64| {
                liveness_after(silence_secs, retransmitting_for(silence_secs - prior_silence))
            };
            assert_eq!(
                liveness(100),
                Liveness::Alive(Duration::from_secs(20)),
                "{prior_silence} s before"
            );
            assert_eq!(liveness(120), Liveness::Dead, "{prior_silence} s before");
        }
    }

    #[test]
    fn zero_window_peer_is_alive_while_it_answers_probes() {
        // The peer's window is closed. Probes back off to every two minutes, and it answers them.
        let zero_window = TcpState { rto: Duration::from_millis(200), ..TcpState::default() };
        let liveness_with_probes =
            |probes, silence| liveness_after(silence, TcpState { probes, ..zero_window });
        assert!(matches!(liveness_with_probes(0, 119), Liveness::Alive(_)));
        assert!(
            matches!(liveness_with_probes(1, 121), Liveness::Alive(_)),
            "one probe may be lost"
        );
        assert_eq!(liveness_with_probes(2, 240), Liveness::Dead);
        // The window closed with segments in flight, some of them lost. The peer answers the
        // retransmissions.
        let lost = TcpState { rto: Duration::from_secs(120), ..retransmitting_for(3) };
        assert!(matches!(liveness_after(119, lost), Liveness::Alive(_)));
    }

    /// After a suspend of an hour, the silence is long, but at most one retransmission has failed.
    #[test]
    fn host_suspend_does_not_mark_peers_dead() {
        let sent = TcpState { unacked: 1, rto: Duration::from_millis(200), ..TcpState::default() };
        assert!(matches!(liveness_after(3600, sent), Liveness::Alive(_)));
        assert!(matches!(
            liveness_after(3600, TcpState { retransmits: 1, ..sent }),
            Liveness::Alive(_)
        ));
    }

    #[tokio::test]
    async fn check_follows_the_socket_state() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut peer, _) = listener.accept().await.unwrap();
        assert!(matches!(check(&socket, &KEEPALIVE), Liveness::Alive(_)));
        assert!(is_open(&socket));
        tokio::io::AsyncWriteExt::shutdown(&mut peer).await.unwrap();
        assert!(
            matches!(check(&socket, &KEEPALIVE), Liveness::Alive(_)),
            "a half-closed peer is alive"
        );
        assert!(!is_open(&socket));
        SockRef::from(&peer).set_linger(Some(Duration::ZERO)).unwrap();
        drop(peer);
        assert_eq!(check(&socket, &KEEPALIVE), Liveness::Closed);
    }

    /// `Alive` contains the delay until the next check. It is `idle` if nothing is known, and
    /// `interval` once keepalive probes are in use.
    #[tokio::test]
    async fn silence_is_inconclusive_without_keepalive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let _peer = listener.accept().await.unwrap();
        let (idle, interval) = (Duration::from_millis(20), Duration::from_millis(1));
        let keepalive = Keepalive { idle, interval, count: 1 };
        while TcpState::from(tcp_info(&socket).unwrap()).silence < keepalive_timeout(&keepalive) {
            tokio::task::yield_now().await;
        }
        assert_eq!(check(&socket, &keepalive), Liveness::Alive(idle));
        SockRef::from(&socket).set_keepalive(true).unwrap();
        assert_eq!(check(&socket, &keepalive), Liveness::Alive(interval));
    }
}
