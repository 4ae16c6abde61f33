//! The signals that reload and stop a node.

use tokio::signal::unix::{Signal, SignalKind, signal};

/// The signals that reload the configuration and reopen the access log. Besides SIGHUP, existing
/// scripts send SIGUSR1 (log reopening in nginx and Traefik) and SIGUSR2 (reload in HAProxy).
pub(crate) struct ReloadSignals {
    hangup: Signal,
    user1: Signal,
    user2: Signal,
}

impl ReloadSignals {
    fn new() -> std::io::Result<Self> {
        Ok(ReloadSignals {
            hangup: signal(SignalKind::hangup())?,
            user1: signal(SignalKind::user_defined1())?,
            user2: signal(SignalKind::user_defined2())?,
        })
    }

    /// Returns two independent listeners: one for reloads and one for log rotation.
    pub(crate) fn pair() -> std::io::Result<(Self, Self)> {
        Ok((ReloadSignals::new()?, ReloadSignals::new()?))
    }

    pub(crate) async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.hangup.recv() => "SIGHUP",
            _ = self.user1.recv() => "SIGUSR1",
            _ = self.user2.recv() => "SIGUSR2",
        }
    }
}

/// The signals that shut a node down.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
    /// nginx uses SIGQUIT for graceful shutdown.
    quit: Signal,
}

impl StopSignals {
    /// Installs the signal handlers.
    pub fn new() -> std::io::Result<Self> {
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    /// Waits for a signal, and returns its name.
    pub async fn recv(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
            _ = self.quit.recv() => "SIGQUIT",
        }
    }
}
