//! Receives conntrack's events. A socket filter passes three events per TCP connection: its
//! establishment, its close and the removal of its entry.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use tidegate_net::netlink::frame::messages;

use super::Conntrack;
use super::event_filter::{ALL_PORTS, EventFilter, program};
use super::message::{Entry, IPCTNL_MSG_CT_DELETE, decode_entry};
use crate::error::Error;
use crate::flow::{Ending, Event, FlowKey, FlowState, Protocol};
use crate::socket::{Socket, is_overflow};

/// `NF_NETLINK_CONNTRACK_UPDATE` and `NF_NETLINK_CONNTRACK_DESTROY`.
const GROUPS: u32 = 0b110;
/// More than the socket's buffer holds, so that one call reads all events that preceded it.
const MAX_EVENTS: usize = 32_768;

pub(crate) struct Events {
    socket: Socket,
    /// The connections whose close was reported in the current call.
    closed: Vec<FlowKey>,
    /// The endings of those that were reported as closed without a reset.
    graceful: HashMap<FlowKey, Ending>,
}

impl Events {
    /// Subscribes to the events that were not caused by the socket with `own_port_id`.
    pub(crate) fn open(own_port_id: u32) -> Result<Events, Error> {
        let socket = Socket::open(GROUPS)?;
        let attached = socket.attach_filter(&program(own_port_id, &[ALL_PORTS]));
        attached.map_err(|source| Error::Io { action: "filter conntrack events", source })?;
        Ok(Events { socket, closed: Vec::new(), graceful: HashMap::new() })
    }

    /// Returns a handle to the socket's filter.
    pub(crate) fn filter(&self, own_port_id: u32) -> io::Result<EventFilter> {
        Ok(EventFilter::new(self.as_fd().try_clone_to_owned()?, own_port_id))
    }

    /// Appends the waiting events to `events`, and returns whether more may be waiting.
    pub(crate) fn receive(
        &mut self,
        conntrack: &mut Conntrack,
        events: &mut Vec<Event>,
    ) -> io::Result<bool> {
        self.closed.clear();
        self.graceful.clear();
        let mut more = true;
        for _ in 0..MAX_EVENTS {
            let datagram = match self.socket.receive() {
                Ok(Some(datagram)) => datagram,
                Ok(None) => {
                    more = false;
                    break;
                }
                Err(error) if is_overflow(&error) => {
                    events.push(Event::Lost);
                    continue;
                }
                Err(error) => return Err(error),
            };
            for message in messages(datagram) {
                let Some(entry) = decode_entry(message.body) else { continue };
                let flow = entry.flow;
                if message.kind == IPCTNL_MSG_CT_DELETE {
                    events.push(removal(&entry));
                } else if flow.state == FlowState::Closed {
                    self.closed.push(flow.key);
                    if let Some(ending @ Ending { is_reset: false, .. }) = flow.ending {
                        self.graceful.insert(flow.key, ending);
                    }
                } else if matches!(flow.state, FlowState::Established | FlowState::HalfClosed) {
                    // A FIN causes an event only if it completes the handshake.
                    events.push(Event::Established(flow));
                }
            }
        }
        // A close event has neither the counters nor the labels that confirm the close.
        conntrack.finish(
            &self.closed,
            |Entry { mut flow, is_aborted, has_both_fins, .. }| {
                // After a complete close, an end that has dropped its socket resets any duplicate segment.
                if is_aborted && has_both_fins {
                    flow.ending = self.graceful.get(&flow.key).copied().or(flow.ending);
                }
                events.push(Event::Ended(flow));
            },
        )?;
        Ok(more)
    }
}

impl AsFd for Events {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// The kernel removes an entry immediately if either side resets it before the first reply. It
/// counts the reset, which shows who sent it.
fn removal(&Entry { flow, has_reply, .. }: &Entry) -> Event {
    if flow.key.protocol == Protocol::Tcp && !has_reply && flow.from_backend.packets > 0 {
        Event::Refused(flow)
    } else {
        Event::Ended(flow)
    }
}
