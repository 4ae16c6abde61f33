//! The content of tidegate's tables. It depends on the listeners, but not on the backends.

use super::rule::{Field, QueueStatement, Rule};
use super::transaction::{Hook, NFT_TABLE_F_OWNER, Transaction};
use crate::conntrack::message::{IPS_ASSURED, IPS_DST_NAT, IPS_DYING, IPS_SEEN_REPLY};
use crate::flow::{
    BACKEND_FIN_LABEL, BACKEND_RESET_LABEL, CAPTURE_LABEL, CAPTURED_LABELS, CLIENT_FIN_LABEL,
    COPY_LABEL, CUT_LABEL, FLOW_LABEL, Listener, Protocol,
};
use crate::segment::CHALLENGE_ACKNOWLEDGMENT;

/// The table that persists while no process runs. All nodes in a network namespace share it.
pub(super) const SHARED_TABLE: &str = "tidegate";
/// The name of a process's table is this prefix and a number.
pub(super) const PROCESS_TABLE_PREFIX: &str = "tidegate-";

/// Only conntrack's confirmation of a new entry runs later.
const LAST_PRIORITY: i32 = i32::MAX - 1;
/// After conntrack, and before destination NAT.
const MANGLE_PRIORITY: i32 = -150;
const SOURCE_NAT_PRIORITY: i32 = 100;
/// The first datagrams of a UDP flow pass the queue up to these totals, which include all headers.
const MAX_COPIED_DATAGRAMS: u64 = 64;
const MAX_COPIED_BYTES: u64 = 64 << 10;

const FAMILY: Field = Field::Meta(libc::NFT_META_NFPROTO);
const PROTOCOL: Field = Field::Meta(libc::NFT_META_L4PROTO);
const INPUT_INTERFACE: Field = Field::Meta(libc::NFT_META_IIF);
const STATE: Field = Field::Conntrack(libc::NFT_CT_STATE);
const STATUS: Field = Field::Conntrack(libc::NFT_CT_STATUS);
const DIRECTION: Field = Field::Conntrack(libc::NFT_CT_DIRECTION);
const DESTINATION_PORT: Field = Field::Transport { offset: 2, length: 2 };
const TCP_ACKNOWLEDGMENT: Field = Field::Transport { offset: 8, length: 4 };
const TCP_FLAGS: Field = Field::Transport { offset: 13, length: 1 };
const ICMP_TYPE: Field = Field::Transport { offset: 0, length: 1 };
const ICMP_CODE: Field = Field::Transport { offset: 1, length: 1 };

const STATE_RELATED: [u8; 4] = 0b0100_u32.to_ne_bytes();
const STATE_NEW: [u8; 4] = 0b1000_u32.to_ne_bytes();
const STATE_NEW_OR_ESTABLISHED: [u8; 4] = 0b1010_u32.to_ne_bytes();
const EVENT_DESTROY: u32 = 1 << 2;
const EVENT_ASSURED: u32 = 1 << 4;
const EVENT_PROTOINFO: u32 = 1 << 5;
/// The events that the node uses for a TCP connection.
const ALL_EVENTS: u32 = EVENT_DESTROY | EVENT_ASSURED | EVENT_PROTOINFO;
const DIRECTION_ORIGINAL: [u8; 1] = [0];
const DIRECTION_REPLY: [u8; 1] = [1];
const LOOPBACK_INDEX: [u8; 4] = 1_u32.to_ne_bytes();
const TCP: [u8; 1] = [libc::IPPROTO_TCP as u8];
const UDP: [u8; 1] = [libc::IPPROTO_UDP as u8];
const ICMP: [u8; 1] = [libc::IPPROTO_ICMP as u8];
const ICMPV6: [u8; 1] = [libc::IPPROTO_ICMPV6 as u8];
const FIN: u8 = 0x01;
const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;
const ICMP_UNREACHABLE: [u8; 1] = [3];
const ICMP_FRAGMENTATION_NEEDED: [u8; 1] = [4];
const ICMP_REDIRECT: [u8; 1] = [5];
const ICMPV6_UNREACHABLE: [u8; 1] = [1];
const ICMPV6_REDIRECT: [u8; 1] = [137];

/// The table of one process. The kernel deletes it with the socket that created it, and a flush of
/// the ruleset skips it.
pub(super) struct ProcessTable {
    pub(super) name: String,
    pub(super) queue: u16,
    pub(super) statement: QueueStatement,
}

impl ProcessTable {
    /// Adds the table with the chains that do not depend on the listeners.
    pub(super) fn create(&self, transaction: &mut Transaction) {
        transaction.add_table(&self.name, NFT_TABLE_F_OWNER);
        add_nat_chain(transaction, &self.name);
        add_redirect_chain(transaction, &self.name);
        transaction.set_chain(&self.name, "copies", None, &[]);
        transaction.set_chain(&self.name, "captures", None, &self.capture_rules());
        transaction.set_chain(&self.name, "labeled", None, &labeled_rules());
        transaction.set_chain(&self.name, "fins", None, &fin_rules());
        transaction.set_chain(&self.name, "resets", None, &reset_rules());
        transaction.set_chain(&self.name, "control", None, &control_rules());
        // The packets of a backend on this host pass the output hook instead of prerouting.
        for (chain, hook) in
            [("flows", libc::NF_INET_PRE_ROUTING), ("local_flows", libc::NF_INET_LOCAL_OUT)]
        {
            let hook = filter_hook(hook, MANGLE_PRIORITY);
            transaction.set_chain(&self.name, chain, Some(hook), &flow_rules());
        }
    }

    pub(super) fn set_listeners(&self, transaction: &mut Transaction, listeners: &[Listener]) {
        let hook = filter_hook(libc::NF_INET_LOCAL_IN, LAST_PRIORITY);
        transaction.set_chain(&self.name, "admit", Some(hook), &self.admission_rules(listeners));
        transaction.set_chain(&self.name, "copies", None, &self.copy_rules(listeners));
        let errors: Vec<_> = listeners.iter().map(|listener| self.error_rule(listener)).collect();
        transaction.set_chain(&self.name, "errors", None, &errors);
        let hook = filter_hook(libc::NF_INET_POST_ROUTING, LAST_PRIORITY);
        transaction.set_chain(&self.name, "replies", Some(hook), &reply_rules());
    }

    /// Queues the first packets that all other input chains have accepted.
    fn admission_rules(&self, listeners: &[Listener]) -> Vec<Rule> {
        let mut rules = vec![
            // A UDP sender that was proxied keeps its entry without NAT for as long as it sends, so
            // any of its datagrams counts as a first packet. Admission replaces that entry.
            Rule::new().masked(STATE, &STATE_NEW, &[0; 4]).not_equal(PROTOCOL, &UDP).accept(),
            Rule::new().masked(STATE, &STATE_NEW_OR_ESTABLISHED, &[0; 4]).accept(),
            Rule::new().equal(INPUT_INTERFACE, &LOOPBACK_INDEX).accept(),
            // The client of a redirected packet expects replies from another address.
            Rule::new().any_bit(STATUS, &IPS_DST_NAT.to_ne_bytes()).accept(),
            Rule::new()
                .not_equal(Field::Meta(libc::NFT_META_PKTTYPE), &[libc::PACKET_HOST])
                .accept(),
        ];
        for listener in listeners {
            let mut rule = for_listener(listener);
            // The local stack resets other segments, unless they belong to one of its connections.
            if listener.protocol == Protocol::Tcp {
                rule = rule.masked(TCP_FLAGS, &[FIN | SYN | RST | ACK], &[SYN]);
            }
            rules.push(rule.queue(self.statement, self.queue));
        }
        rules
    }

    /// Queues the first datagrams of the UDP flows whose backend has not responded. The node keeps
    /// copies for another backend, and lets the datagrams continue.
    fn copy_rules(&self, listeners: &[Listener]) -> Vec<Rule> {
        let mut rules = vec![
            Rule::new().any_bit(STATUS, &IPS_SEEN_REPLY.to_ne_bytes()).accept(),
            // The node has sent these datagrams itself.
            Rule::new().equal(INPUT_INTERFACE, &[0; 4]).accept(),
            Rule::new().equal(INPUT_INTERFACE, &LOOPBACK_INDEX).accept(),
        ];
        for listener in listeners.iter().filter(|listener| listener.protocol == Protocol::Udp) {
            let rule = for_listener(listener)
                .at_most(Field::Original(libc::NFT_CT_PKTS), MAX_COPIED_DATAGRAMS)
                .at_most(Field::Original(libc::NFT_CT_BYTES), MAX_COPIED_BYTES);
            rules.push(rule.queue(self.statement, self.queue));
        }
        rules
    }

    /// Queues one segment of each end. The node copies it, and sends it through the chains again.
    fn capture_rules(&self) -> Vec<Rule> {
        // The node's own probes have no input interface, or arrive over the loopback interface.
        let mut rules = vec![
            Rule::new().equal(INPUT_INTERFACE, &[0; 4]).leave(),
            Rule::new().equal(INPUT_INTERFACE, &LOOPBACK_INDEX).leave(),
        ];
        for (direction, label) in [DIRECTION_ORIGINAL, DIRECTION_REPLY].iter().zip(CAPTURED_LABELS)
        {
            rules.push(Rule::new().equal(DIRECTION, direction).label(label).leave());
            let first = with_flag(ACK | RST).equal(DIRECTION, direction).set_label(label);
            rules.push(first.queue(self.statement, self.queue));
        }
        rules
    }

    /// Queues the ICMP errors that say that a backend of this listener is unreachable. Errors about
    /// the path MTU continue to the client.
    fn error_rule(&self, Listener { protocol, address, ports }: &Listener) -> Rule {
        let rule = Rule::new().equal(FAMILY, &family(address.is_ipv4()));
        let rule = if address.is_ipv4() {
            rule.equal(PROTOCOL, &ICMP)
                .equal(ICMP_TYPE, &ICMP_UNREACHABLE)
                .not_equal(ICMP_CODE, &ICMP_FRAGMENTATION_NEEDED)
        } else {
            rule.equal(PROTOCOL, &ICMPV6).equal(ICMP_TYPE, &ICMPV6_UNREACHABLE)
        };
        rule.address(Field::original_destination(*address), *address)
            .equal(Field::Conntrack(libc::NFT_CT_PROTOCOL), &[protocol.number()])
            .ports(Field::Original(libc::NFT_CT_PROTO_DST), ports)
            .queue(self.statement, self.queue)
    }
}

pub(super) fn create_shared_table(transaction: &mut Transaction) {
    transaction.add_table(SHARED_TABLE, 0);
    add_nat_chain(transaction, SHARED_TABLE);
    add_redirect_chain(transaction, SHARED_TABLE);
}

/// Adds a chain that drops the host's ICMP redirects. Any packet that a backend routes through this
/// host can cause a redirect, after which the backend's replies to that destination would miss NAT.
fn add_redirect_chain(transaction: &mut Transaction, table: &str) {
    let rules = [(ICMP, ICMP_REDIRECT), (ICMPV6, ICMPV6_REDIRECT)].map(|(protocol, kind)| {
        Rule::new().equal(PROTOCOL, &protocol).equal(ICMP_TYPE, &kind).discard()
    });
    let hook = filter_hook(libc::NF_INET_LOCAL_OUT, MANGLE_PRIORITY);
    transaction.set_chain(table, "no_redirects", Some(hook), &rules);
}

/// Adds a chain that changes nothing. The kernel translates packets only while a NAT chain exists,
/// tracks them only while a rule needs conntrack, and stores labels only while a rule sets one.
fn add_nat_chain(transaction: &mut Transaction, table: &str) {
    let hook = Hook { is_nat: true, number: libc::NF_INET_LOCAL_IN, priority: SOURCE_NAT_PRIORITY };
    let rule = Rule::new().label(FLOW_LABEL).set_label(FLOW_LABEL);
    transaction.set_chain(table, "keep_nat", Some(hook), &[rule]);
}

/// Every packet of a flow passes these rules, before conntrack reports the changes that it caused.
fn flow_rules() -> [Rule; 2] {
    [
        Rule::new()
            .any_label(&[CUT_LABEL, CAPTURE_LABEL, BACKEND_FIN_LABEL, COPY_LABEL])
            .jump("labeled"),
        with_flag(SYN | FIN | RST).label(FLOW_LABEL).jump("control"),
    ]
}

/// Handles the packets of the flows that are starting, being probed or ending.
fn labeled_rules() -> [Rule; 4] {
    let cut = Rule::new().label(CUT_LABEL).equal(PROTOCOL, &TCP);
    [
        Rule::new().label(CAPTURE_LABEL).jump("captures"),
        // The node's challenges acknowledge 0 or `CHALLENGE_ACKNOWLEDGMENT`, and must pass.
        cut.masked(TCP_FLAGS, &[RST], &[0])
            .any_bit(TCP_ACKNOWLEDGMENT, &(!CHALLENGE_ACKNOWLEDGMENT).to_be_bytes())
            .reset(),
        // The ACK after both FINs closes the connection.
        Rule::new().label(CLIENT_FIN_LABEL).label(BACKEND_FIN_LABEL).set_events(ALL_EVENTS),
        Rule::new().label(COPY_LABEL).jump("copies"),
    ]
}

/// Handles the SYNs, FINs and resets of tidegate's flows. The kernel builds an event before the
/// socket filter can discard it, so these rules turn off the events of intermediate states.
fn control_rules() -> [Rule; 4] {
    [
        // Both chains end with a verdict, so only SYNs reach the other rules.
        with_flag(FIN).jump("fins"),
        with_flag(RST).jump("resets"),
        Rule::new().set_events(EVENT_DESTROY | EVENT_ASSURED),
        // Until the node has deleted the entry, a new connection from the same port would reuse it
        // and skip admission. The client retransmits its SYN.
        Rule::new().label(BACKEND_RESET_LABEL).discard(),
    ]
}

fn fin_rules() -> [Rule; 4] {
    [
        Rule::new().set_events(EVENT_DESTROY | EVENT_ASSURED),
        // A FIN that completes the handshake does not make the entry assured.
        Rule::new().masked(STATUS, &IPS_ASSURED.to_ne_bytes(), &[0; 4]).set_events(ALL_EVENTS),
        Rule::new().equal(DIRECTION, &DIRECTION_ORIGINAL).set_label(CLIENT_FIN_LABEL).accept(),
        Rule::new().set_label(BACKEND_FIN_LABEL).accept(),
    ]
}

fn reset_rules() -> [Rule; 2] {
    [
        Rule::new().equal(DIRECTION, &DIRECTION_REPLY).set_label(BACKEND_RESET_LABEL),
        Rule::new().set_events(ALL_EVENTS).accept(),
    ]
}

/// Matches the packets to `listener`, before destination NAT.
fn for_listener(Listener { protocol, address, ports }: &Listener) -> Rule {
    Rule::new()
        .equal(FAMILY, &family(address.is_ipv4()))
        .address(Field::destination(*address), *address)
        .equal(PROTOCOL, &[protocol.number()])
        .ports(DESTINATION_PORT, ports)
}

fn with_flag(flags: u8) -> Rule {
    Rule::new().equal(PROTOCOL, &TCP).any_bit(TCP_FLAGS, &[flags])
}

/// Every packet that leaves the host passes these rules, so each starts with its rarest match.
fn reply_rules() -> [Rule; 2] {
    let from_backend = |rule: Rule| rule.equal(DIRECTION, &DIRECTION_REPLY).label(FLOW_LABEL);
    // A reset to the SYN removes the entry. An ICMP error can refer to a replaced entry.
    let mask = (IPS_DYING | IPS_ASSURED).to_ne_bytes();
    let failed_attempt = Rule::new().masked(STATUS, &mask, &IPS_DYING.to_ne_bytes());
    [
        from_backend(failed_attempt).discard(),
        from_backend(Rule::new().any_bit(STATE, &STATE_RELATED)).jump("errors"),
    ]
}

fn filter_hook(number: i32, priority: i32) -> Hook {
    Hook { is_nat: false, number, priority }
}

fn family(is_ipv4: bool) -> [u8; 1] {
    [if is_ipv4 { libc::NFPROTO_IPV4 } else { libc::NFPROTO_IPV6 } as u8]
}
