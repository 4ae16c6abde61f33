//! Returns the agent's replies to the workers, with one wakeup for each worker.

use tidegate_limits::OwnerReply;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// The channel for the reply to one request.
#[derive(Debug)]
pub(crate) struct ReplySender {
    channel: oneshot::Sender<OwnerReply>,
    /// The runtime on which the request waits.
    worker: Option<Handle>,
}

/// The undelivered replies, by worker.
#[derive(Debug, Default)]
pub(crate) struct Replies(Vec<(Handle, Vec<(ReplySender, OwnerReply)>)>);

impl ReplySender {
    /// Creates a channel whose receiver waits on the current runtime.
    pub(super) fn channel() -> (Self, oneshot::Receiver<OwnerReply>) {
        let (channel, receiver) = oneshot::channel();
        (ReplySender { channel, worker: Handle::try_current().ok() }, receiver)
    }

    /// Whether the request has stopped waiting.
    pub(crate) fn is_closed(&self) -> bool {
        self.channel.is_closed()
    }

    pub(crate) fn send(self, reply: OwnerReply) {
        // A token that no request receives is released when its hold expires.
        let _ = self.channel.send(reply);
    }
}

impl Replies {
    pub(crate) fn push(&mut self, mut sender: ReplySender, reply: OwnerReply) {
        let Some(worker) = sender.worker.take() else { return sender.send(reply) };
        match self.0.iter_mut().find(|(other, _)| other.id() == worker.id()) {
            Some((_, replies)) => replies.push((sender, reply)),
            None => self.0.push((worker, vec![(sender, reply)])),
        }
    }

    /// Waking a task from another thread takes a system call, so one task wakes all the others.
    pub(crate) fn deliver(self) {
        for (worker, replies) in self.0 {
            if replies.len() == 1 {
                send_all(replies);
            } else {
                worker.spawn(async { send_all(replies) });
            }
        }
    }
}

fn send_all(replies: Vec<(ReplySender, OwnerReply)>) {
    replies.into_iter().for_each(|(sender, reply)| sender.send(reply));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn worker_distributes_its_replies() {
        let mut replies = Replies::default();
        let mut receivers = [1.0, 2.0].map(|level| {
            let (sender, receiver) = ReplySender::channel();
            replies.push(sender, OwnerReply::Granted { level });
            (level, receiver)
        });
        replies.deliver();
        assert!(receivers[0].1.try_recv().is_err());
        for (level, receiver) in receivers {
            assert_eq!(receiver.await, Ok(OwnerReply::Granted { level }));
        }
    }
}
