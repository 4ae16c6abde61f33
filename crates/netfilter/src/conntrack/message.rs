//! Encodes and decodes the messages of ctnetlink (`linux/netfilter/nfnetlink_conntrack.h`).

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::time::Duration;

use tidegate_net::netlink::frame::{Encode as _, attribute, attributes};

use crate::flow::{
    BACKEND_FIN_LABEL, BACKEND_RESET_LABEL, CAPTURE_LABEL, CAPTURED_LABELS, CLIENT_FIN_LABEL,
    COPY_LABEL, CUT_LABEL, Counters, Ending, FLOW_LABEL, Flow, FlowCopy, FlowKey, FlowState,
    NewFlow, Protocol,
};
use crate::segment::Capture;
use crate::socket::{Request, attributes_of};

pub(super) const IPCTNL_MSG_CT_NEW: u16 = 0x100;
pub(super) const IPCTNL_MSG_CT_GET: u16 = 0x101;
pub(super) const IPCTNL_MSG_CT_DELETE: u16 = 0x102;
pub(super) const IPCTNL_MSG_CT_GET_STATS: u16 = 0x105;

pub(super) const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
pub(super) const CTA_STATUS: u16 = 3;
pub(super) const CTA_PROTOINFO: u16 = 4;
const CTA_NAT_SRC: u16 = 6;
const CTA_TIMEOUT: u16 = 7;
const CTA_COUNTERS_ORIG: u16 = 9;
const CTA_COUNTERS_REPLY: u16 = 10;
const CTA_NAT_DST: u16 = 13;
const CTA_LABELS: u16 = 22;
const CTA_LABELS_MASK: u16 = 23;
const CTA_STATUS_MASK: u16 = 26;
const CTA_TUPLE_IP: u16 = 1;
pub(super) const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
pub(super) const CTA_PROTO_DST_PORT: u16 = 3;
pub(super) const CTA_PROTOINFO_TCP: u16 = 1;
pub(super) const CTA_PROTOINFO_TCP_STATE: u16 = 1;
const CTA_PROTOINFO_TCP_FLAGS_ORIGINAL: u16 = 4;
const CTA_PROTOINFO_TCP_FLAGS_REPLY: u16 = 5;
const CTA_COUNTERS_PACKETS: u16 = 1;
const CTA_COUNTERS_BYTES: u16 = 2;
const CTA_NAT_V4_MINIP: u16 = 1;
const CTA_NAT_PROTO: u16 = 3;
const CTA_NAT_V6_MINIP: u16 = 4;
const CTA_PROTONAT_PORT_MIN: u16 = 1;
const CTA_PROTONAT_PORT_MAX: u16 = 2;

pub(crate) const IPS_SEEN_REPLY: u32 = 1 << 1;
pub(crate) const IPS_ASSURED: u32 = 1 << 2;
const IPS_CONFIRMED: u32 = 1 << 3;
pub(crate) const IPS_DST_NAT: u32 = 1 << 5;
pub(crate) const IPS_DYING: u32 = 1 << 9;
const IPS_FIXED_TIMEOUT: u32 = 1 << 10;
/// The kernel rejects a status that would clear one of these bits.
const ESTABLISHED_STATUS: u32 = IPS_CONFIRMED | IPS_SEEN_REPLY | IPS_ASSURED;

const TCP_SYN_RECV: u8 = 2;
pub(super) const TCP_ESTABLISHED: u8 = 3;
pub(super) const TCP_FIN_WAIT: u8 = 4;
const TCP_CLOSE_WAIT: u8 = 5;
const TCP_LAST_ACK: u8 = 6;
pub(super) const TCP_TIME_WAIT: u8 = 7;
pub(super) const TCP_CLOSE: u8 = 8;
const IP_CT_TCP_FLAG_CLOSE_INIT: u8 = 0x04;
const IP_CT_TCP_FLAG_BE_LIBERAL: u8 = 0x08;
const IP_CT_TCP_FLAG_MAXACK_SET: u8 = 0x20;

/// The tag occupies labels 64 to 95, far from the low numbers that administrators assign.
const TAG_SHIFT: u32 = 64;
/// The kernel keeps the client's port if it is in this range and free.
const SOURCE_PORTS: RangeInclusive<u16> = 1024..=u16::MAX;
/// Applies until the first packet passes, which sets the kernel's own timeout.
const INITIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A TCP or UDP entry of any program.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    /// The entry's data.
    pub flow: Flow,
    /// Whether it has tidegate's label. Most events omit the labels.
    pub(super) is_ours: bool,
    pub(super) is_liberal: bool,
    pub(super) has_reply: bool,
    /// Whether one of the ends has reset the connection, and the node has not cut it.
    pub(super) is_aborted: bool,
    pub(super) has_both_fins: bool,
    pub(super) is_cut: bool,
    pub(super) is_time_wait: bool,
    pub(super) has_copy_label: bool,
}

/// Decodes the body of a reply or an event.
pub fn decode_entry(body: &[u8]) -> Option<Entry> {
    let mut values: [&[u8]; CTA_LABELS as usize + 1] = Default::default();
    for (kind, value) in attributes(attributes_of(body)) {
        if let Some(slot) = values.get_mut(usize::from(kind)) {
            *slot = value;
        }
    }
    let value = |kind: u16| values[usize::from(kind)];
    let be32 = |kind| value(kind).first_chunk().copied().map_or(0, u32::from_be_bytes);
    let (protocol, client, listener) = decode_tuple(value(CTA_TUPLE_ORIG))?;
    let (_, backend, source) = decode_tuple(value(CTA_TUPLE_REPLY))?;
    let labels = value(CTA_LABELS).first_chunk().copied().map_or(0, u128::from_ne_bytes);
    let has_label = |label: u8| labels & (1 << label) != 0;
    let tcp = attribute(value(CTA_PROTOINFO), CTA_PROTOINFO_TCP).unwrap_or_default();
    let tcp_byte = |kind| attribute(tcp, kind).and_then(|value| value.first().copied());
    let tcp_state = tcp_byte(CTA_PROTOINFO_TCP_STATE);
    let reply_flags = tcp_byte(CTA_PROTOINFO_TCP_FLAGS_REPLY).unwrap_or(0);
    // A FIN that passed while no process ran has no label, but conntrack flags the first FIN.
    let closed_first = |kind| tcp_byte(kind).unwrap_or(0) & IP_CT_TCP_FLAG_CLOSE_INIT != 0;
    let has_single_fin = match (has_label(CLIENT_FIN_LABEL), has_label(BACKEND_FIN_LABEL)) {
        (true, false) => !closed_first(CTA_PROTOINFO_TCP_FLAGS_REPLY),
        (false, true) => !closed_first(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL),
        _ => false,
    };
    let ending = match tcp_state {
        Some(TCP_CLOSE) => {
            Some(Ending { by_backend: has_label(BACKEND_RESET_LABEL), is_reset: true })
        }
        Some(TCP_LAST_ACK | TCP_TIME_WAIT) if !has_single_fin => Some(Ending {
            by_backend: closed_first(CTA_PROTOINFO_TCP_FLAGS_REPLY),
            is_reset: false,
        }),
        _ => None,
    };
    let is_closed = ending.is_some() || has_label(CUT_LABEL);
    let flow = Flow {
        key: FlowKey { protocol, client, listener },
        backend,
        source,
        state: if is_closed {
            FlowState::Closed
        } else {
            open_state(protocol, be32(CTA_STATUS), tcp_state)
        },
        ending,
        from_client: decode_counters(value(CTA_COUNTERS_ORIG)),
        from_backend: decode_counters(value(CTA_COUNTERS_REPLY)),
        expires_in: Duration::from_secs(be32(CTA_TIMEOUT).into()),
        tag: (labels >> TAG_SHIFT) as u32,
    };
    let is_liberal = reply_flags & IP_CT_TCP_FLAG_BE_LIBERAL != 0;
    let has_reply = be32(CTA_STATUS) & IPS_SEEN_REPLY != 0;
    let is_aborted = tcp_state == Some(TCP_CLOSE) && !has_label(CUT_LABEL);
    let is_ours = has_label(FLOW_LABEL);
    let has_both_fins = has_label(CLIENT_FIN_LABEL) && has_label(BACKEND_FIN_LABEL);
    let has_copy_label = has_label(COPY_LABEL);
    let (is_cut, is_time_wait) = (has_label(CUT_LABEL), tcp_state == Some(TCP_TIME_WAIT));
    Some(Entry {
        flow,
        is_cut,
        is_time_wait,
        is_ours,
        is_liberal,
        has_reply,
        is_aborted,
        has_both_fins,
        has_copy_label,
    })
}

/// A request about one entry.
#[derive(Clone, Copy)]
pub(super) enum Operation {
    Get(FlowKey),
    Delete(FlowKey),
    /// Deletes the entry that has the same addresses toward the backend as this copy.
    DeleteByReply(FlowCopy),
    Create(NewFlow),
    Restore(FlowCopy, Duration),
    SetTimeout(FlowKey, Duration),
    /// Makes the kernel translate TCP segments that are outside the window that it has seen.
    MakeLiberal(FlowKey),
    /// Removes the label with which the datagrams of a UDP flow pass the queue.
    StopCopying(FlowCopy),
    /// Labels the flow as cut, and makes it expire after this time regardless of its packets.
    Cut(FlowCopy, Duration),
    /// Requests the next segments of a connection, and prepares its entry for a challenge.
    Capture {
        capture: Capture,
        is_time_wait: bool,
    },
}

impl Operation {
    pub(super) fn put(self, out: &mut Vec<u8>, seq: u32) {
        const CREATE: i32 = libc::NLM_F_CREATE | libc::NLM_F_EXCL;
        let (kind, flags, key) = match self {
            Operation::Get(key) => (IPCTNL_MSG_CT_GET, 0, key),
            Operation::Delete(key) | Operation::DeleteByReply(FlowCopy { key, .. }) => {
                (IPCTNL_MSG_CT_DELETE, 0, key)
            }
            Operation::Create(NewFlow { key, .. })
            | Operation::Restore(FlowCopy { key, .. }, _) => (IPCTNL_MSG_CT_NEW, CREATE, key),
            Operation::SetTimeout(key, _)
            | Operation::MakeLiberal(key)
            | Operation::Capture { capture: Capture { flow: FlowCopy { key, .. }, .. }, .. }
            | Operation::StopCopying(FlowCopy { key, .. })
            | Operation::Cut(FlowCopy { key, .. }, _) => (IPCTNL_MSG_CT_NEW, 0, key),
        };
        let family = if key.client.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 } as u8;
        let request = Request { kind, flags, seq, family, resource: 0 };
        request.put(out, |out| self.put_attributes(out, key));
    }

    fn put_attributes(self, out: &mut Vec<u8>, key: FlowKey) {
        if let Operation::DeleteByReply(copy) = self {
            return put_tuple(out, CTA_TUPLE_REPLY, key.protocol, copy.backend, copy.source);
        }
        put_tuple(out, CTA_TUPLE_ORIG, key.protocol, key.client, key.listener);
        match self {
            Operation::Get(_) | Operation::Delete(_) | Operation::DeleteByReply(_) => {}
            Operation::Create(flow) => {
                let copy_label = u128::from(key.protocol == Protocol::Udp) << COPY_LABEL;
                let labels = labels(flow.tag) | copy_label;
                put_new_entry(out, key, flow.backend, labels, INITIAL_TIMEOUT);
                if let Some(source) = flow.source {
                    put_nat(out, CTA_NAT_SRC, source, &SOURCE_PORTS);
                }
            }
            Operation::Restore(FlowCopy { backend, source, tag, .. }, timeout) => {
                put_new_entry(out, key, backend, labels(tag), timeout);
                put_nat(out, CTA_NAT_SRC, source.ip(), &(source.port()..=source.port()));
                out.put_be32(CTA_STATUS, ESTABLISHED_STATUS);
                if key.protocol == Protocol::Tcp {
                    put_liberal_tracking(out, Some(TCP_ESTABLISHED), 0);
                }
            }
            Operation::SetTimeout(_, timeout) => put_timeout(out, timeout),
            Operation::MakeLiberal(_) => put_liberal_tracking(out, None, 0),
            Operation::StopCopying(copy) => {
                out.put_attribute(CTA_LABELS, &labels(copy.tag).to_ne_bytes());
            }
            Operation::Cut(copy, timeout) => {
                put_timeout(out, timeout);
                out.put_be32(CTA_STATUS, ESTABLISHED_STATUS | IPS_FIXED_TIMEOUT);
                put_liberal_tracking(out, None, 0);
                let labels = labels(copy.tag) | 1 << CUT_LABEL | 1 << CAPTURE_LABEL;
                out.put_attribute(CTA_LABELS, &labels.to_ne_bytes());
            }
            Operation::Capture { capture, is_time_wait } => put_capture(out, capture, is_time_wait),
        }
    }
}

/// Requests all entries with destination NAT.
pub(super) fn dump_request() -> Vec<u8> {
    let request =
        Request { kind: IPCTNL_MSG_CT_GET, flags: libc::NLM_F_DUMP, ..Request::default() };
    request.encode(|out| {
        out.put_be32(CTA_STATUS, IPS_DST_NAT);
        out.put_be32(CTA_STATUS_MASK, IPS_DST_NAT);
    })
}

/// Events omit the TCP state if it has not changed.
fn open_state(protocol: Protocol, status: u32, tcp_state: Option<u8>) -> FlowState {
    match tcp_state {
        Some(TCP_SYN_RECV) => FlowState::Answered,
        Some(TCP_ESTABLISHED) => FlowState::Established,
        Some(TCP_FIN_WAIT | TCP_CLOSE_WAIT | TCP_LAST_ACK | TCP_TIME_WAIT) => FlowState::HalfClosed,
        Some(_) => FlowState::Unanswered,
        None if status & IPS_SEEN_REPLY == 0 => FlowState::Unanswered,
        None if protocol == Protocol::Udp || status & IPS_ASSURED != 0 => FlowState::Established,
        None => FlowState::Answered,
    }
}

/// Returns the protocol, the source and the destination.
fn decode_tuple(tuple: &[u8]) -> Option<(Protocol, SocketAddr, SocketAddr)> {
    let (ip, transport) = (attribute(tuple, CTA_TUPLE_IP)?, attribute(tuple, CTA_TUPLE_PROTO)?);
    // The type of each destination attribute follows that of the source attribute.
    let address = |side: u16| {
        let ip = match attribute(ip, CTA_IP_V4_SRC + side) {
            Some(octets) => IpAddr::from(*octets.first_chunk::<4>()?),
            None => IpAddr::from(*attribute(ip, CTA_IP_V6_SRC + side)?.first_chunk::<16>()?),
        };
        let port = attribute(transport, CTA_PROTO_SRC_PORT + side)?.first_chunk()?;
        Some(SocketAddr::new(ip, u16::from_be_bytes(*port)))
    };
    let protocol = Protocol::from_number(*attribute(transport, CTA_PROTO_NUM)?.first()?)?;
    Some((protocol, address(0)?, address(1)?))
}

fn decode_counters(counters: &[u8]) -> Counters {
    let be64 = |kind| {
        let bytes = attribute(counters, kind).and_then(|value| value.first_chunk().copied());
        bytes.map_or(0, u64::from_be_bytes)
    };
    Counters { packets: be64(CTA_COUNTERS_PACKETS), bytes: be64(CTA_COUNTERS_BYTES) }
}

fn labels(tag: u32) -> u128 {
    1 << FLOW_LABEL | u128::from(tag) << TAG_SHIFT
}

/// The kernel starts from the untranslated reply tuple, and applies the NAT attributes to it.
fn put_new_entry(
    out: &mut Vec<u8>,
    key: FlowKey,
    backend: SocketAddr,
    labels: u128,
    timeout: Duration,
) {
    put_tuple(out, CTA_TUPLE_REPLY, key.protocol, key.listener, key.client);
    put_nat(out, CTA_NAT_DST, backend.ip(), &(backend.port()..=backend.port()));
    put_timeout(out, timeout);
    out.put_attribute(CTA_LABELS, &labels.to_ne_bytes());
}

fn put_tuple(out: &mut Vec<u8>, kind: u16, protocol: Protocol, from: SocketAddr, to: SocketAddr) {
    out.put_nested(kind, |out| {
        out.put_nested(CTA_TUPLE_IP, |out| {
            put_address(out, CTA_IP_V4_SRC, CTA_IP_V6_SRC, from.ip());
            put_address(out, CTA_IP_V4_SRC + 1, CTA_IP_V6_SRC + 1, to.ip());
        });
        out.put_nested(CTA_TUPLE_PROTO, |out| {
            out.put_attribute(CTA_PROTO_NUM, &[protocol.number()]);
            out.put_attribute(CTA_PROTO_SRC_PORT, &from.port().to_be_bytes());
            out.put_attribute(CTA_PROTO_DST_PORT, &to.port().to_be_bytes());
        });
    });
}

fn put_nat(out: &mut Vec<u8>, kind: u16, address: IpAddr, ports: &RangeInclusive<u16>) {
    out.put_nested(kind, |out| {
        put_address(out, CTA_NAT_V4_MINIP, CTA_NAT_V6_MINIP, address);
        out.put_nested(CTA_NAT_PROTO, |out| {
            out.put_attribute(CTA_PROTONAT_PORT_MIN, &ports.start().to_be_bytes());
            out.put_attribute(CTA_PROTONAT_PORT_MAX, &ports.end().to_be_bytes());
        });
    });
}

fn put_address(out: &mut Vec<u8>, v4_kind: u16, v6_kind: u16, address: IpAddr) {
    match address {
        IpAddr::V4(address) => out.put_attribute(v4_kind, &address.octets()),
        IpAddr::V6(address) => out.put_attribute(v6_kind, &address.octets()),
    }
}

fn put_timeout(out: &mut Vec<u8>, timeout: Duration) {
    out.put_be32(CTA_TIMEOUT, u32::try_from(timeout.as_secs()).unwrap_or(u32::MAX));
}

fn put_capture(out: &mut Vec<u8>, Capture { ends, is_cut, .. }: Capture, is_time_wait: bool) {
    let (mut labels, mut mask) = (1_u128 << CAPTURE_LABEL, 1_u128 << CAPTURE_LABEL);
    for (label, is_wanted) in CAPTURED_LABELS.into_iter().zip(ends) {
        labels |= u128::from(!is_wanted) << label;
        mask |= 1 << label;
    }
    // A SYN would replace an entry that conntrack considers closed.
    if is_cut {
        // Earlier resets must block neither a further challenge nor a further reset.
        mask |= 1 << BACKEND_RESET_LABEL;
        let cleared = IP_CT_TCP_FLAG_CLOSE_INIT | IP_CT_TCP_FLAG_MAXACK_SET;
        put_liberal_tracking(out, Some(TCP_ESTABLISHED), cleared);
    } else if is_time_wait {
        // The connection is open, so conntrack has counted one FIN twice.
        put_liberal_tracking(out, Some(TCP_CLOSE_WAIT), 0);
    }
    out.put_attribute(CTA_LABELS, &labels.to_ne_bytes());
    out.put_attribute(CTA_LABELS_MASK, &mask.to_ne_bytes());
}

fn put_liberal_tracking(out: &mut Vec<u8>, state: Option<u8>, cleared_flags: u8) {
    // `struct nf_ct_tcp_flags` has the flags and their mask.
    let flags = [IP_CT_TCP_FLAG_BE_LIBERAL, IP_CT_TCP_FLAG_BE_LIBERAL | cleared_flags];
    out.put_nested(CTA_PROTOINFO, |out| {
        out.put_nested(CTA_PROTOINFO_TCP, |out| {
            if let Some(state) = state {
                out.put_attribute(CTA_PROTOINFO_TCP_STATE, &[state]);
            }
            out.put_attribute(CTA_PROTOINFO_TCP_FLAGS_ORIGINAL, &flags);
            out.put_attribute(CTA_PROTOINFO_TCP_FLAGS_REPLY, &flags);
        });
    });
}
