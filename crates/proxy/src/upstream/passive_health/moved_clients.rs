//! Moves only the affected clients if a backend fails for just a few of them. Their own data or a
//! broken URL may be the cause, so the idle sessions of other clients must stay.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::common::BackendSocket;

/// After this time, a hashed client tries its backend again. A failure then continues the same run.
const MOVE_DURATION: Duration = Duration::from_secs(10);

/// The clients of a pool that currently avoid their backend.
#[derive(Debug, Default)]
pub(in crate::upstream) struct MovedClients {
    /// Lets requests skip the lock.
    has_moves: AtomicBool,
    moves: Mutex<Vec<ClientMove>>,
}

#[derive(Debug)]
struct ClientMove {
    client: u32,
    from: BackendSocket,
    until: Instant,
}

impl MovedClients {
    /// Makes `clients` avoid the backend at `from`, instead of any other.
    pub(in crate::upstream) fn add(&self, clients: &[u32], from: &BackendSocket, now: Instant) {
        let mut moves = self.moves.lock();
        moves.retain(|moved| !clients.contains(&moved.client));
        for &client in clients {
            moves.push(ClientMove { client, from: from.clone(), until: now + MOVE_DURATION });
        }
        self.has_moves.store(true, Relaxed);
    }

    #[inline]
    pub(in crate::upstream) fn has_moves(&self) -> bool {
        self.has_moves.load(Relaxed)
    }

    /// The backend that `client` avoids.
    pub(in crate::upstream) fn avoided_by(
        &self,
        client: u32,
        now: Instant,
    ) -> Option<BackendSocket> {
        let mut moves = self.moves.lock();
        moves.retain(|moved| now < moved.until);
        self.has_moves.store(!moves.is_empty(), Relaxed);
        moves.iter().find(|moved| moved.client == client).map(|moved| moved.from.clone())
    }
}
