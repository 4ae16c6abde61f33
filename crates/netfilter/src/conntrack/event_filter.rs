//! The socket filter that selects conntrack's events. Without it, a node would read the events of all
//! other nodes and containers on its host.

use std::io;
use std::ops::RangeInclusive;
use std::os::fd::OwnedFd;

use socket2::{SockFilter, Socket};
use tidegate_net::netlink::frame::HEADER_LENGTH;

use super::message::{
    CTA_PROTO_DST_PORT, CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE, CTA_STATUS,
    CTA_TUPLE_ORIG, CTA_TUPLE_PROTO, IPCTNL_MSG_CT_DELETE, IPS_DST_NAT, TCP_CLOSE, TCP_ESTABLISHED,
    TCP_FIN_WAIT, TCP_TIME_WAIT,
};
use crate::socket::FAMILY_HEADER_LENGTH;

pub(super) const ALL_PORTS: RangeInclusive<u16> = 0..=u16::MAX;
/// Keeps the program within the memory that the kernel allows for a socket's options.
const MAX_RANGES: usize = 32;

/// Limits the events of a [`Datapath`](crate::Datapath) to some listen ports.
pub struct EventFilter {
    socket: Socket,
    own_port_id: u32,
    ports: Vec<RangeInclusive<u16>>,
}

impl EventFilter {
    pub(super) fn new(socket: OwnedFd, own_port_id: u32) -> EventFilter {
        EventFilter { socket: socket.into(), own_port_id, ports: Vec::new() }
    }

    /// Passes only the events of `ports` and of the ports of earlier calls, because flows can persist
    /// after their listener is removed. All events pass until the first call.
    ///
    /// # Errors
    /// The kernel rejected the filter, and the previous filter still applies.
    pub fn add_ports(
        &mut self,
        ports: impl IntoIterator<Item = RangeInclusive<u16>>,
    ) -> io::Result<()> {
        let ports = merge(self.ports.iter().cloned().chain(ports).collect());
        if ports != self.ports {
            let passed = if ports.len() > MAX_RANGES { &[ALL_PORTS][..] } else { &ports[..] };
            self.socket.attach_filter(&program(self.own_port_id, passed))?;
            self.ports = ports;
        }
        Ok(())
    }
}

/// Builds a classic BPF program for entries with destination NAT whose client uses one of `ports`. It
/// passes the removals that another socket or the kernel caused, and the relevant changes that a
/// packet caused.
pub(super) fn program(own_port_id: u32, ports: &[RangeInclusive<u16>]) -> Vec<SockFilter> {
    use libc::{
        BPF_ABS, BPF_B, BPF_H, BPF_IMM, BPF_IND, BPF_JA, BPF_JEQ, BPF_JGE, BPF_JGT, BPF_JMP,
        BPF_JSET, BPF_LD, BPF_LDX, BPF_MISC, BPF_RET, BPF_TAX, BPF_W, SKF_AD_NLATTR,
        SKF_AD_NLATTR_NEST, SKF_AD_OFF,
    };
    const TYPE_OFFSET: u32 = 4;
    const PORT_ID_OFFSET: u32 = 12;
    const VALUE_OFFSET: u32 = 4;
    let op = |code: u32, k: u32| SockFilter::new(code as u16, 0, 0, k);
    let (accept, reject) = (|| op(BPF_RET, u32::MAX), || op(BPF_RET, 0));
    // A jump skips `yes` or `no` instructions.
    let jump = |test: u32, k: u32, yes, no| SockFilter::new((BPF_JMP | test) as u16, yes, no, k);
    let if_equal = |k: u32| jump(BPF_JEQ, k, 0, 1);
    // These set A to the offset of an attribute, or to 0.
    let search = |extension: i32, kind: u16| {
        let load = op(BPF_LD | BPF_W | BPF_ABS, (SKF_AD_OFF + extension) as u32);
        [op(BPF_LDX | BPF_IMM, kind.into()), load]
    };
    let first_attribute = || op(BPF_LD | BPF_IMM, (HEADER_LENGTH + FAMILY_HEADER_LENGTH) as u32);
    let load_value =
        |size: u32| [op(BPF_MISC | BPF_TAX, 0), op(BPF_LD | size | BPF_IND, VALUE_OFFSET)];
    let load_port_id = || op(BPF_LD | BPF_W | BPF_ABS, PORT_ID_OFFSET);

    let mut program = vec![first_attribute()];
    program.extend(search(SKF_AD_NLATTR, CTA_TUPLE_ORIG));
    program.extend(search(SKF_AD_NLATTR_NEST, CTA_TUPLE_PROTO));
    program.extend(search(SKF_AD_NLATTR_NEST, CTA_PROTO_DST_PORT));
    program.extend(load_value(BPF_H));
    for (index, range) in ports.iter().enumerate() {
        // A match skips the three instructions of each later range, and the rejection.
        let remaining = 3 * (ports.len() - 1 - index) + 1;
        program.push(jump(BPF_JGE, (*range.start()).into(), 0, 2));
        program.push(jump(BPF_JGT, (*range.end()).into(), 1, 0));
        program.push(op(BPF_JMP | BPF_JA, remaining as u32));
    }
    program.extend([reject(), first_attribute()]);
    program.extend(search(SKF_AD_NLATTR, CTA_STATUS));
    program.extend(load_value(BPF_W));
    program.extend([jump(BPF_JSET, IPS_DST_NAT, 1, 0), reject()]);
    // BPF loads in network byte order, but the netlink header is in host byte order.
    program.push(op(BPF_LD | BPF_H | BPF_ABS, TYPE_OFFSET));
    program.push(jump(BPF_JEQ, IPCTNL_MSG_CT_DELETE.to_be().into(), 0, 4));
    program.extend([load_port_id(), if_equal(own_port_id.to_be()), reject(), accept()]);
    // Two processes would otherwise respond to each other's updates forever.
    program.extend([load_port_id(), jump(BPF_JEQ, 0, 1, 0), reject()]);
    // An update without a TCP state concerns a UDP flow.
    program.push(first_attribute());
    program.extend(search(SKF_AD_NLATTR, CTA_PROTOINFO));
    program.extend([if_equal(0), accept()]);
    program.extend(search(SKF_AD_NLATTR_NEST, CTA_PROTOINFO_TCP));
    program.extend(search(SKF_AD_NLATTR_NEST, CTA_PROTOINFO_TCP_STATE));
    program.extend(load_value(BPF_B));
    for state in [TCP_ESTABLISHED, TCP_FIN_WAIT, TCP_TIME_WAIT, TCP_CLOSE] {
        program.extend([if_equal(state.into()), accept()]);
    }
    program.push(reject());
    program
}

/// Sorts `ranges`, and joins the ranges that overlap or touch.
fn merge(mut ranges: Vec<RangeInclusive<u16>>) -> Vec<RangeInclusive<u16>> {
    ranges.sort_unstable_by_key(|range| *range.start());
    ranges.dedup_by(|next, previous| {
        let touches = *next.start() <= previous.end().saturating_add(1);
        if touches {
            *previous = *previous.start()..=*previous.end().max(next.end());
        }
        touches
    });
    ranges
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_and_adjacent_ranges_are_joined() {
        let ranges = vec![80..=80, 10..=30, 20..=25, 31..=40, 82..=u16::MAX, 90..=90];
        assert_eq!(merge(ranges), [10..=40, 80..=80, 82..=u16::MAX]);
    }
}
