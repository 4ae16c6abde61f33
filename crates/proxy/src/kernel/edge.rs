//! The engine's access to the kernel. Tests replace the kernel with a model.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use std::{fmt, io};

use socket2::{Domain, Socket, Type};
use tidegate_base::common::time;
use tidegate_net::datagram;
use tidegate_net::netlink::Netlink;
use tidegate_netfilter::{
    Batch, Capture, CreateError, Datapath, End, FlowCopy, FlowKey, NewFlow, Packet, Signal,
};

use crate::worker::kernel_link::KernelLink;

/// A conntrack entry.
pub(super) type Entry = tidegate_netfilter::Flow;

/// Returns whether a connection attempt has succeeded. Dropping it closes the connection.
pub(super) type ConnectCheck = Box<dyn Fn() -> bool>;

const LOG_TARGET: &str = "tidegate::proxy::kernel";
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The decision about a first packet.
#[derive(Clone, Copy, Debug)]
pub(super) enum Disposal {
    /// An entry is created, and the packet goes to its backend.
    Admit(NewFlow),
    /// The packet follows the entry that its flow already has.
    Resend,
    /// The packet goes to the ordinary listener.
    Pass,
    /// The client gets a reset.
    Reject,
}

/// An operation that returns the state of each entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    Get,
    /// Deletes the entry silently.
    Remove,
    /// Makes the kernel reset every further segment of a connection, and deletes other entries.
    Cut,
}

/// The operations of [`Datapath`] and of the host that the engine uses.
pub(super) trait Kernel {
    fn receive(&mut self, batch: &mut Batch) -> io::Result<()>;
    /// Takes effect at the next [`Kernel::flush`].
    fn dispose(&mut self, packet: &Packet, disposal: Disposal);
    fn flush(&mut self) -> io::Result<Vec<(FlowKey, CreateError)>>;
    fn apply(
        &mut self,
        operation: Operation,
        keys: &[FlowKey],
        each: &mut dyn FnMut(Entry),
    ) -> io::Result<()>;
    fn set_timeout(&mut self, keys: &[FlowKey], timeout: Duration) -> io::Result<()>;
    fn restore(
        &mut self,
        flows: &[FlowCopy],
        timeout: Duration,
    ) -> io::Result<Vec<(FlowKey, CreateError)>>;
    /// Returns the connections that have an entry.
    fn capture(&mut self, captures: &[Capture]) -> io::Result<HashSet<FlowKey>>;
    fn signal(&mut self, flow: &FlowCopy, receiver: End, signal: Signal);
    fn dump(&mut self, each: &mut dyn FnMut(Entry)) -> io::Result<()>;
    /// The source address that the routing table selects for `backend`.
    fn source_for(&self, backend: SocketAddr) -> io::Result<IpAddr>;
    fn local_ips(&self) -> io::Result<Vec<IpAddr>>;
    /// Starts a TCP connection from this host.
    fn start_connect(&self, backend: SocketAddr) -> ConnectCheck;
}

/// A [`Kernel`] whose operations apply in the order of the calls, and whose errors are reported.
pub(super) struct Edge {
    pub(super) kernel: Box<dyn Kernel>,
    link: Arc<KernelLink>,
    has_buffered_packets: bool,
    failed_admissions: Vec<(FlowKey, CreateError)>,
    warned_at: Option<std::time::Instant>,
}

impl Edge {
    pub(super) fn new(kernel: Box<dyn Kernel>, link: Arc<KernelLink>) -> Self {
        Edge {
            kernel,
            link,
            has_buffered_packets: false,
            failed_admissions: Vec::new(),
            warned_at: None,
        }
    }

    pub(super) fn dispose(&mut self, packet: &Packet, disposal: Disposal) {
        self.has_buffered_packets = true;
        self.kernel.dispose(packet, disposal);
    }

    /// Sends the buffered packets, and returns the flows whose entries could not be created.
    pub(super) fn take_failed_admissions(&mut self) -> Vec<(FlowKey, CreateError)> {
        self.flush();
        std::mem::take(&mut self.failed_admissions)
    }

    /// Returns the entries that exist, or `None` if the kernel did not respond.
    pub(super) fn apply(
        &mut self,
        operation: Operation,
        keys: &[FlowKey],
    ) -> Option<HashMap<FlowKey, Entry>> {
        let mut entries = HashMap::with_capacity(keys.len());
        if !keys.is_empty() {
            self.flush();
            let result = self.kernel.apply(operation, keys, &mut |entry| {
                entries.insert(entry.key, entry);
            });
            self.check("cannot access the kernel's flows", result)?;
        }
        Some(entries)
    }

    /// Sends each end its signal, and captures the responses. Returns the connections that have an
    /// entry, because the others get no signal.
    pub(super) fn probe(&mut self, probes: &[(Capture, [Option<Signal>; 2])]) -> HashSet<FlowKey> {
        if probes.is_empty() {
            return HashSet::new();
        }
        self.flush();
        let result = self.kernel.capture(&Vec::from_iter(probes.iter().map(|(it, _)| *it)));
        let prepared = self.check("cannot probe connections", result).unwrap_or_default();
        for (capture, signals) in probes.iter().filter(|(it, _)| prepared.contains(&it.flow.key)) {
            for (end, signal) in End::BOTH.into_iter().zip(signals) {
                if let Some(signal) = signal {
                    self.kernel.signal(&capture.flow, end, *signal);
                }
            }
        }
        prepared
    }

    /// Makes both ends of a connection send a segment, without waiting for it.
    pub(super) fn challenge(&mut self, flow: &FlowCopy) {
        for end in End::BOTH {
            self.kernel.signal(flow, end, Signal::Challenge);
        }
    }

    /// Returns the value of `result`, or reports that `action` has failed.
    pub(super) fn check<T>(&mut self, action: &str, result: io::Result<T>) -> Option<T> {
        result.map_err(|error| self.report_error(action, &error)).ok()
    }

    pub(super) fn report_error(&mut self, action: &str, error: &dyn fmt::Display) {
        let (problem, now) = (format!("{action}: {error}"), time::now());
        if self.warned_at.is_none_or(|warned_at| now >= warned_at + WARNING_INTERVAL) {
            self.warned_at = Some(now);
            tracing::warn!(target: LOG_TARGET, fault = problem, "kernel forwarding failed");
        }
        self.link.errors.fetch_add(1, Relaxed);
        *self.link.last_error.lock() = Some((now, problem));
    }

    fn flush(&mut self) {
        if !std::mem::take(&mut self.has_buffered_packets) {
            return;
        }
        let result = self.kernel.flush();
        for (key, error) in self.check("cannot forward packets", result).unwrap_or_default() {
            self.report_error("cannot create a flow", &error);
            self.failed_admissions.push((key, error));
        }
    }
}

impl Kernel for Datapath {
    fn receive(&mut self, batch: &mut Batch) -> io::Result<()> {
        Datapath::receive(self, batch)
    }

    fn dispose(&mut self, packet: &Packet, disposal: Disposal) {
        match disposal {
            Disposal::Admit(flow) => self.admit(flow, packet),
            Disposal::Resend => self.resend(packet),
            Disposal::Pass => self.deliver(packet),
            Disposal::Reject => self.reject(packet),
        }
    }

    fn flush(&mut self) -> io::Result<Vec<(FlowKey, CreateError)>> {
        Datapath::flush(self)
    }

    fn apply(
        &mut self,
        operation: Operation,
        keys: &[FlowKey],
        each: &mut dyn FnMut(Entry),
    ) -> io::Result<()> {
        match operation {
            Operation::Get => self.conntrack().get(keys, each),
            Operation::Remove => self.conntrack().remove(keys, each),
            Operation::Cut => self.conntrack().cut(keys, each),
        }
    }

    fn set_timeout(&mut self, keys: &[FlowKey], timeout: Duration) -> io::Result<()> {
        self.conntrack().set_timeout(keys, timeout)
    }

    fn restore(
        &mut self,
        flows: &[FlowCopy],
        timeout: Duration,
    ) -> io::Result<Vec<(FlowKey, CreateError)>> {
        self.conntrack().restore(flows, timeout)
    }

    fn capture(&mut self, captures: &[Capture]) -> io::Result<HashSet<FlowKey>> {
        self.conntrack().capture(captures)
    }

    fn signal(&mut self, flow: &FlowCopy, receiver: End, signal: Signal) {
        Datapath::signal(self, flow, receiver, signal);
    }

    fn dump(&mut self, each: &mut dyn FnMut(Entry)) -> io::Result<()> {
        let mut dump = self.conntrack().dump()?;
        while dump.next(&mut *each)? {}
        Ok(())
    }

    fn source_for(&self, backend: SocketAddr) -> io::Result<IpAddr> {
        datagram::source_for(backend)
    }

    fn start_connect(&self, backend: SocketAddr) -> ConnectCheck {
        let socket = Socket::new(Domain::for_address(backend), Type::STREAM.nonblocking(), None);
        if let Ok(socket) = &socket {
            // The call returns `EINPROGRESS`. After any other error, the socket has no peer.
            let _ = socket.connect(&backend.into());
        }
        Box::new(move || socket.as_ref().is_ok_and(|socket| socket.peer_addr().is_ok()))
    }

    fn local_ips(&self) -> io::Result<Vec<IpAddr>> {
        Ok(Netlink::open()?.addresses()?.iter().map(|address| address.network.addr()).collect())
    }
}
