//! Creates, reads, changes and deletes conntrack entries.

use std::collections::HashSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tidegate_net::netlink::frame::messages;

pub use self::event_filter::EventFilter;
pub(crate) use self::events::Events;
use self::message::{Entry, IPCTNL_MSG_CT_GET_STATS, Operation, decode_entry, dump_request};
use self::retirement::{LINGER, Retirement};
use crate::error::{CreateError, Error, Feature};
use crate::flow::{Flow, FlowCopy, FlowKey, FlowState, NewFlow, Protocol};
use crate::socket::{Request, Socket};

mod capture;
mod event_filter;
mod events;
pub(crate) mod message;
mod retirement;

const CTNETLINK: Feature =
    Feature { name: "conntrack's netlink interface", modules: "nf_conntrack_netlink" };
/// The number of requests per system call. Their replies fit a receive buffer of the default size.
const BATCH_SIZE: usize = 64;

/// A handle to the kernel's table of flows. Every method sends its requests in batches, and skips
/// the keys that have no entry.
///
/// The methods return an error if the socket fails.
pub struct Conntrack {
    socket: Socket,
    requests: Vec<u8>,
    retirement: Retirement,
}

#[expect(clippy::missing_errors_doc, reason = "the type documents the errors of all methods")]
impl Conntrack {
    /// Opens a handle, which requires `CAP_NET_ADMIN`.
    pub fn open() -> Result<Conntrack, Error> {
        let mut socket = Socket::open(0)?;
        // This request loads the module, and detects a missing capability.
        let request = Request { kind: IPCTNL_MSG_CT_GET_STATS, ..Request::default() };
        let reply = socket.call(&request.encode(|_| {}));
        reply.map_err(|error| CTNETLINK.error("query conntrack", error))?;
        Ok(Conntrack { socket, requests: Vec::new(), retirement: Retirement::default() })
    }

    /// Passes the current state of these flows to `each`.
    ///
    /// It also switches established connections to liberal tracking. Otherwise, a segment outside
    /// the window that this host has seen would miss NAT, and the local stack would reset the
    /// connection. The handshake stays strict, so that a guessed ACK cannot complete it.
    ///
    /// The entry of a closed connection is retired, in case its event was lost. A UDP flow stops
    /// supplying [copies](crate::Batch::copies).
    pub fn get(&mut self, keys: &[FlowKey], mut each: impl FnMut(Flow)) -> io::Result<()> {
        let (mut updates, mut retirement) = (Vec::new(), self.retirement);
        self.read(keys, |entry| {
            let Entry { flow, is_liberal, .. } = entry;
            updates.extend(retirement.next(&entry));
            let is_open = matches!(flow.state, FlowState::Established | FlowState::HalfClosed);
            if flow.key.protocol == Protocol::Tcp && is_open && !is_liberal {
                updates.push(Operation::MakeLiberal(flow.key));
            }
            if entry.has_copy_label {
                updates.push(Operation::StopCopying(FlowCopy::from(&flow)));
            }
            each(flow);
        })?;
        self.retirement = retirement;
        self.change(updates)
    }

    /// Deletes these flows without notifying their ends, and passes their final state to `each`.
    pub fn remove(&mut self, keys: &[FlowKey], mut each: impl FnMut(Flow)) -> io::Result<()> {
        let mut deletions = Vec::new();
        self.read(keys, |Entry { flow, .. }| {
            deletions.push(Operation::Delete(flow.key));
            each(flow);
        })?;
        self.change(deletions)
    }

    /// Ends these flows, and passes their final state to `each`. The kernel rejects all further
    /// segments of a TCP connection with resets, so an idle end must be made to
    /// [send one](crate::Signal::Challenge). The other entries are deleted.
    pub fn cut(&mut self, keys: &[FlowKey], mut each: impl FnMut(Flow)) -> io::Result<()> {
        let mut operations = Vec::new();
        self.read(keys, |Entry { flow, .. }| {
            if flow.key.protocol == Protocol::Udp || flow.state == FlowState::Unanswered {
                operations.push(Operation::Delete(flow.key));
            } else if flow.state != FlowState::Closed {
                operations.push(Operation::Cut(FlowCopy::from(&flow), LINGER));
            }
            each(flow);
        })?;
        self.change(operations)
    }

    /// Sets the time after which these flows expire. The next packet restores the kernel's timeout.
    pub fn set_timeout(&mut self, keys: &[FlowKey], timeout: Duration) -> io::Result<()> {
        self.change(keys.iter().map(|key| Operation::SetTimeout(*key, timeout)))
    }

    /// Creates established entries for the flows of another host, and returns the failures. It
    /// replaces conflicting entries, but keeps an identical entry with its counters. A
    /// [`Firewall`](crate::Firewall) must be open.
    pub fn restore(
        &mut self,
        flows: &[FlowCopy],
        timeout: Duration,
    ) -> io::Result<Vec<(FlowKey, CreateError)>> {
        let restore = |copy: &FlowCopy| Operation::Restore(*copy, timeout);
        let (mut conflicts, mut failures) = self.insert(flows, |copy| copy.key, restore)?;
        let keys: Vec<_> = conflicts.iter().map(|copy| copy.key).collect();
        let mut open = HashSet::new();
        self.get(&keys, |flow| {
            if matches!(flow.state, FlowState::Established | FlowState::HalfClosed) {
                open.insert((flow.key, flow.backend, flow.source));
            }
        })?;
        let is_open = |copy: &mut FlowCopy| open.contains(&(copy.key, copy.backend, copy.source));
        let kept = conflicts.extract_if(.., is_open);
        self.change(kept.map(|copy| Operation::SetTimeout(copy.key, timeout)))?;
        // A stray packet of either end may have created an entry without NAT.
        let deletions =
            |copy: &FlowCopy| [Operation::Delete(copy.key), Operation::DeleteByReply(*copy)];
        self.change(conflicts.iter().flat_map(deletions))?;
        self.run(conflicts.iter().map(restore), drop, |index, code| {
            failures.push((conflicts[index].key, CreateError::from_code(code)));
        })?;
        Ok(failures)
    }

    /// Starts listing the flows of all tidegate processes in this network namespace. The list is
    /// not a snapshot, so it can repeat or miss flows while the table changes.
    pub fn dump(&self) -> io::Result<Dump> {
        Dump::start()
    }

    pub(crate) fn port_id(&self) -> u32 {
        self.socket.port_id()
    }

    /// Returns the backend of a flow, without changing its entry.
    pub(crate) fn backend_of(&mut self, key: FlowKey) -> io::Result<Option<SocketAddr>> {
        let mut backend = None;
        self.read(&[key], |entry| backend = Some(entry.flow.backend))?;
        Ok(backend)
    }

    /// Creates entries for new flows, and returns the failures, sorted by key.
    pub(crate) fn create(&mut self, flows: &[NewFlow]) -> io::Result<Vec<(FlowKey, CreateError)>> {
        let create = |flow: &NewFlow| Operation::Create(*flow);
        let (conflicts, mut failures) = self.insert(flows, |flow| flow.key, create)?;
        // `EEXIST` means either that the key has an entry, or that no source port is free.
        let replace = |flow: &NewFlow| [Operation::Delete(flow.key), create(flow)];
        self.run(conflicts.iter().flat_map(replace), drop, |index, code| {
            if index % 2 == 1 {
                failures.push((conflicts[index / 2].key, CreateError::from_code(code)));
            }
        })?;
        failures.sort_unstable_by_key(|(key, _)| *key);
        Ok(failures)
    }

    /// Passes the closed connections among these flows to `each`, and retires their entries.
    fn finish(&mut self, keys: &[FlowKey], mut each: impl FnMut(Entry)) -> io::Result<()> {
        let (mut updates, mut retirement) = (Vec::new(), self.retirement);
        self.read(keys, |entry| {
            if entry.flow.state == FlowState::Closed {
                updates.extend(retirement.next(&entry));
                each(entry);
            }
        })?;
        self.retirement = retirement;
        self.change(updates)
    }

    /// Tries to create an entry for each item. Returns the items that conflict with an existing
    /// entry, and the other failures.
    fn insert<T: Copy>(
        &mut self,
        items: &[T],
        key: impl Fn(&T) -> FlowKey,
        operation: impl Fn(&T) -> Operation,
    ) -> io::Result<(Vec<T>, Failures)> {
        let (mut conflicts, mut failures) = (Vec::new(), Vec::new());
        self.run(items.iter().map(operation), drop, |index, code| match code {
            libc::EEXIST => conflicts.push(items[index]),
            _ => failures.push((key(&items[index]), CreateError::from_code(code))),
        })?;
        Ok((conflicts, failures))
    }

    /// Passes the entries that have these keys and tidegate's label to `each`.
    fn read(&mut self, keys: &[FlowKey], mut each: impl FnMut(Entry)) -> io::Result<()> {
        self.run_on_existing(keys.iter().copied().map(Operation::Get), |entry| {
            if entry.is_ours {
                each(entry);
            }
        })
    }

    fn change(&mut self, operations: impl IntoIterator<Item = Operation>) -> io::Result<()> {
        self.run_on_existing(operations, drop)
    }

    /// Runs operations that may fail only because their entry is gone.
    fn run_on_existing(
        &mut self,
        operations: impl IntoIterator<Item = Operation>,
        on_entry: impl FnMut(Entry),
    ) -> io::Result<()> {
        let mut result = Ok(());
        self.run(operations, on_entry, |_, code| {
            // `EBUSY` means that the kernel is deleting the entry.
            if !matches!(code, libc::ENOENT | libc::EBUSY) {
                result = Err(io::Error::from_raw_os_error(code));
            }
        })?;
        result
    }

    /// Runs all operations. `on_error` receives the index and the `errno` value of each failure.
    fn run(
        &mut self,
        operations: impl IntoIterator<Item = Operation>,
        mut on_entry: impl FnMut(Entry),
        mut on_error: impl FnMut(usize, i32),
    ) -> io::Result<()> {
        let mut operations = operations.into_iter().zip(0..).peekable();
        while operations.peek().is_some() {
            self.requests.clear();
            for (operation, seq) in operations.by_ref().take(BATCH_SIZE) {
                operation.put(&mut self.requests, seq);
            }
            self.socket.exchange(&self.requests, |message| match message.status() {
                Some(0) => {}
                Some(code) => on_error(message.seq as usize, code),
                None => decode_entry(message.body).into_iter().for_each(&mut on_entry),
            })?;
        }
        Ok(())
    }
}

type Failures = Vec<(FlowKey, CreateError)>;

/// A listing of flows in progress.
pub struct Dump {
    socket: Socket,
}

impl Dump {
    pub(crate) fn start() -> io::Result<Dump> {
        let socket = Socket::open(0)?;
        socket.send(&dump_request())?;
        Ok(Dump { socket })
    }

    /// Passes the next flows, about 100, to `each`. Returns whether more may follow.
    ///
    /// # Errors
    /// The socket failed.
    pub fn next(&mut self, mut each: impl FnMut(Flow)) -> io::Result<bool> {
        let Some(datagram) = self.socket.receive()? else { return Ok(false) };
        for message in messages(datagram) {
            match message.status() {
                Some(0) => return Ok(false),
                Some(code) => return Err(io::Error::from_raw_os_error(code)),
                None => {}
            }
            if let Some(Entry { flow, is_ours: true, .. }) = decode_entry(message.body) {
                each(flow);
            }
        }
        Ok(true)
    }
}
