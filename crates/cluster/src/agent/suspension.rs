//! Suspends the agent for a binary upgrade. Only one process may read the gossip socket and write to
//! `state_dir`, so the new process starts with a suspended agent, and the old process suspends its
//! own before the new one resumes.

use std::fs::File;
use std::net::SocketAddr;
use std::thread::sleep;
use std::time::Duration;

use tidegate_base::common::{NodeId, time};
use tidegate_limits::OwnerReply;
use tokio::sync::mpsc::Receiver;
use tokio::sync::oneshot;

use super::{Agent, AgentCommand};
use crate::limits::owner_client::QueuedRequest;
use crate::limits::sync::Snapshot;
use crate::machine::GossipMachine;
use crate::state::State;

/// Maximum wait for a write of the usage file that is in progress.
const USAGE_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

/// The identity that a new process takes over from the running process.
#[derive(Debug)]
pub struct InheritedIdentity {
    /// The node ID. `None` if the running process is not in a cluster.
    pub node: Option<NodeId>,
    /// The advertised address, which a peer may have corrected.
    pub address: Option<SocketAddr>,
    /// The lock of the running process's `state_dir`.
    pub state_lock: Option<File>,
}

/// The state from which a suspended agent continues, in the same process or in its successor.
#[derive(Clone, Debug, Default)]
pub struct SuspendedState {
    /// The generation and the known peers.
    pub state: State,
    /// The owner tables, in the format of the usage file. Empty if there are none.
    pub usage: Vec<u8>,
}

impl Agent {
    /// Stops all writes to `state_dir`, and returns the state of `machine`.
    pub(super) fn suspend(&self, machine: &mut GossipMachine) -> SuspendedState {
        if let Some(writer) = &self.state_writer {
            writer.suspend();
        }
        let deadline = time::now() + USAGE_WRITE_TIMEOUT;
        while self.usage_store.as_ref().is_some_and(|store| store.is_busy())
            && time::now() < deadline
        {
            sleep(Duration::from_millis(1));
        }
        let (now, mut snapshot) = (time::now(), Snapshot::default());
        machine.keep_unreported_usage(now);
        while !machine.extend_snapshot(now, &mut snapshot) {}
        SuspendedState { state: machine.state(now), usage: snapshot.file.finish() }
    }

    /// Waits until the agent is resumed, and returns the owner tables to restore and the channel
    /// that confirms the resumption. Returns `None` if the agent must exit instead.
    pub(super) async fn wait_for_resume(
        &self,
        commands: &mut Receiver<AgentCommand>,
        requests: &mut Receiver<QueuedRequest>,
    ) -> Option<(Vec<u8>, oneshot::Sender<()>)> {
        loop {
            tokio::select! {
                // A suspended agent cannot reach any key owner, so the worker must not wait.
                Some((_, reply)) = requests.recv() => reply.send(OwnerReply::Nobody),
                command = commands.recv() => match command? {
                    AgentCommand::Resume(SuspendedState { state, usage }, resumed) => {
                        *self.state.lock() = state;
                        if let Some(writer) = &self.state_writer {
                            writer.resume();
                        }
                        return Some((usage, resumed));
                    }
                    AgentCommand::Exit => return None,
                    // Dropping a command closes its reply channel, so its sender does not wait.
                    _ => {}
                },
            }
        }
    }
}
