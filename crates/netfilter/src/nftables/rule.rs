//! Builds the expressions of a rule (`linux/netfilter/nf_tables.h`). Each match is encoded as `nft`
//! encodes it, so that `nft list ruleset` prints rules that `nft -f` can load.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use tidegate_net::netlink::frame::Encode as _;

use crate::error::Feature;

pub(super) const NFTABLES: Feature = Feature { name: "nftables", modules: "nf_tables" };
const CONNTRACK: Feature =
    Feature { name: "conntrack with labels and events", modules: "nf_conntrack nft_ct" };
const REJECT: Feature = Feature { name: "the reject statement", modules: "nft_reject_inet" };
pub(super) const QUEUE: Feature = Feature { name: "the queue statement", modules: "nft_queue" };
const COMPAT_QUEUE: Feature = Feature {
    name: "the queue statement or the NFQUEUE target",
    modules: "nft_queue nft_compat xt_NFQUEUE",
};

pub(super) const NFTA_LIST_ELEM: u16 = 1;
pub(super) const NFTA_EXPR_NAME: u16 = 1;
pub(super) const NFTA_EXPR_DATA: u16 = 2;
pub(super) const NFTA_DATA_VALUE: u16 = 1;
pub(super) const NFTA_DATA_VERDICT: u16 = 2;
pub(super) const NFTA_VERDICT_CODE: u16 = 1;
pub(super) const NFTA_VERDICT_CHAIN: u16 = 2;
pub(super) const NFTA_IMMEDIATE_DATA: u16 = 2;
pub(super) const NFTA_CMP_OP: u16 = 2;
pub(super) const NFTA_CMP_DATA: u16 = 3;
pub(super) const NFTA_BITWISE_MASK: u16 = 4;
pub(super) const NFTA_CT_KEY: u16 = 2;
pub(super) const NFTA_MATCH_NAME: u16 = 1;
pub(super) const NFTA_MATCH_INFO: u16 = 3;
/// The first attribute of most expressions is their register.
const NFTA_REGISTER: u16 = 1;
const NFTA_IMMEDIATE_DREG: u16 = 1;
const NFTA_META_KEY: u16 = 2;
const NFTA_PAYLOAD_BASE: u16 = 2;
const NFTA_PAYLOAD_OFFSET: u16 = 3;
const NFTA_PAYLOAD_LEN: u16 = 4;
const NFTA_BITWISE_DREG: u16 = 2;
const NFTA_BITWISE_LEN: u16 = 3;
const NFTA_BITWISE_XOR: u16 = 5;
const NFTA_BYTEORDER_DREG: u16 = 2;
const NFTA_BYTEORDER_OP: u16 = 3;
const NFTA_BYTEORDER_LEN: u16 = 4;
const NFTA_BYTEORDER_SIZE: u16 = 5;
const NFTA_CT_DIRECTION: u16 = 3;
const NFTA_CT_SREG: u16 = 4;
const NFTA_REJECT_TYPE: u16 = 1;
const NFTA_QUEUE_NUM: u16 = 1;
const NFTA_TARGET_NAME: u16 = 1;
const NFTA_TARGET_REV: u16 = 2;
const NFTA_TARGET_INFO: u16 = 3;
const NFT_CT_EVENTMASK: i32 = 18;
const NFT_CT_DST_IP: i32 = 20;
const NFT_CT_DST_IP6: i32 = 22;
/// Every match loads a value into this 16-byte register, and then compares it.
const REGISTER: u32 = libc::NFT_REG_1 as u32;

/// How a rule sends packets to a queue.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum QueueStatement {
    Native,
    /// The target of iptables, for kernels without `CONFIG_NFT_QUEUE`.
    Compat,
}

/// A value that a rule can examine.
#[derive(Clone, Copy)]
pub(super) enum Field {
    Meta(i32),
    Conntrack(i32),
    /// A part of the tuple, or a counter, in the client's direction.
    Original(i32),
    Network {
        offset: u32,
        length: u32,
    },
    Transport {
        offset: u32,
        length: u32,
    },
}

impl Field {
    pub(super) fn destination(address: IpAddr) -> Field {
        match address {
            IpAddr::V4(_) => Field::Network { offset: 16, length: 4 },
            IpAddr::V6(_) => Field::Network { offset: 24, length: 16 },
        }
    }

    pub(super) fn original_destination(address: IpAddr) -> Field {
        Field::Original(if address.is_ipv4() { NFT_CT_DST_IP } else { NFT_CT_DST_IP6 })
    }
}

/// A list of matches and statements.
pub(super) struct Rule {
    pub(super) expressions: Vec<u8>,
    /// The last optional feature that the rule uses, which is blamed if the kernel rejects it.
    pub(super) feature: Feature,
}

impl Rule {
    pub(super) fn new() -> Rule {
        Rule { expressions: Vec::new(), feature: NFTABLES }
    }

    pub(super) fn equal(self, field: Field, value: &[u8]) -> Rule {
        self.load(field).compare(libc::NFT_CMP_EQ, value)
    }

    pub(super) fn not_equal(self, field: Field, value: &[u8]) -> Rule {
        self.load(field).compare(libc::NFT_CMP_NEQ, value)
    }

    /// Matches if the bits of `mask` have the values in `value`.
    pub(super) fn masked(self, field: Field, mask: &[u8], value: &[u8]) -> Rule {
        self.load(field).mask(mask).compare(libc::NFT_CMP_EQ, value)
    }

    /// Matches if any bit of `mask` is set.
    pub(super) fn any_bit(self, field: Field, mask: &[u8]) -> Rule {
        self.load(field).mask(mask).compare(libc::NFT_CMP_NEQ, &vec![0; mask.len()])
    }

    pub(super) fn label(self, label: u8) -> Rule {
        self.any_label(&[label])
    }

    pub(super) fn any_label(self, labels: &[u8]) -> Rule {
        let mask = labels.iter().fold(0_u128, |mask, label| mask | 1_u128 << *label);
        self.any_bit(Field::Conntrack(libc::NFT_CT_LABELS), &mask.to_ne_bytes())
    }

    /// Matches if a counter of conntrack does not exceed `max`.
    pub(super) fn at_most(self, counter: Field, max: u64) -> Rule {
        const SIZE: u32 = size_of::<u64>() as u32;
        // The counter is in host byte order, but the kernel compares byte by byte.
        let converted = self.load(counter).push("byteorder", |out| {
            out.put_be32(NFTA_REGISTER, REGISTER);
            out.put_be32(NFTA_BYTEORDER_DREG, REGISTER);
            out.put_be32(NFTA_BYTEORDER_OP, libc::NFT_BYTEORDER_HTON as u32);
            out.put_be32(NFTA_BYTEORDER_LEN, SIZE);
            out.put_be32(NFTA_BYTEORDER_SIZE, SIZE);
        });
        converted.compare(libc::NFT_CMP_LTE, &max.to_be_bytes())
    }

    /// Matches `address`, or everything if it is unspecified.
    pub(super) fn address(self, field: Field, address: IpAddr) -> Rule {
        match address {
            _ if address.is_unspecified() => self,
            IpAddr::V4(address) => self.equal(field, &address.octets()),
            IpAddr::V6(address) => self.equal(field, &address.octets()),
        }
    }

    pub(super) fn ports(self, field: Field, ports: &RangeInclusive<u16>) -> Rule {
        let (first, last) = (ports.start().to_be_bytes(), ports.end().to_be_bytes());
        if first == last {
            return self.equal(field, &first);
        }
        self.load(field).compare(libc::NFT_CMP_GTE, &first).compare(libc::NFT_CMP_LTE, &last)
    }

    pub(super) fn set_label(self, label: u8) -> Rule {
        self.set_conntrack(libc::NFT_CT_LABELS, &(1_u128 << label).to_ne_bytes())
    }

    /// Selects the events that the kernel reports for the packet's flow.
    pub(super) fn set_events(self, mask: u32) -> Rule {
        self.set_conntrack(NFT_CT_EVENTMASK, &mask.to_ne_bytes())
    }

    pub(super) fn accept(self) -> Rule {
        self.verdict(libc::NF_ACCEPT, None)
    }

    pub(super) fn discard(self) -> Rule {
        self.verdict(libc::NF_DROP, None)
    }

    /// Continues in the calling chain.
    pub(super) fn leave(self) -> Rule {
        self.verdict(libc::NFT_RETURN, None)
    }

    pub(super) fn jump(self, chain: &str) -> Rule {
        self.verdict(libc::NFT_JUMP, Some(chain))
    }

    pub(super) fn reset(self) -> Rule {
        let kind = libc::NFT_REJECT_TCP_RST as u32;
        self.needing(REJECT).push("reject", |out| out.put_be32(NFTA_REJECT_TYPE, kind))
    }

    /// Queues the packet. Without the bypass flag, the kernel drops it if the queue is not bound.
    pub(super) fn queue(self, statement: QueueStatement, number: u16) -> Rule {
        match statement {
            QueueStatement::Native => self
                .needing(QUEUE)
                .push("queue", |out| out.put_attribute(NFTA_QUEUE_NUM, &number.to_be_bytes())),
            QueueStatement::Compat => self.needing(COMPAT_QUEUE).push("target", |out| {
                out.put_string(NFTA_TARGET_NAME, "NFQUEUE");
                out.put_be32(NFTA_TARGET_REV, 3);
                // `struct xt_NFQ_info_v3` has the first queue, the number of queues and the flags.
                let info = [number, 1, 0, 0].map(u16::to_ne_bytes);
                out.put_attribute(NFTA_TARGET_INFO, info.as_flattened());
            }),
        }
    }

    fn load(self, field: Field) -> Rule {
        let payload = |rule: Rule, base: i32, offset, length| {
            rule.push("payload", |out| {
                out.put_be32(NFTA_REGISTER, REGISTER);
                out.put_be32(NFTA_PAYLOAD_BASE, base as u32);
                out.put_be32(NFTA_PAYLOAD_OFFSET, offset);
                out.put_be32(NFTA_PAYLOAD_LEN, length);
            })
        };
        match field {
            Field::Meta(key) => self.push("meta", |out| {
                out.put_be32(NFTA_REGISTER, REGISTER);
                out.put_be32(NFTA_META_KEY, key as u32);
            }),
            Field::Conntrack(key) | Field::Original(key) => {
                self.needing(CONNTRACK).push("ct", |out| {
                    out.put_be32(NFTA_REGISTER, REGISTER);
                    out.put_be32(NFTA_CT_KEY, key as u32);
                    if matches!(field, Field::Original(_)) {
                        out.put_attribute(NFTA_CT_DIRECTION, &[0]);
                    }
                })
            }
            Field::Network { offset, length } => {
                payload(self, libc::NFT_PAYLOAD_NETWORK_HEADER, offset, length)
            }
            Field::Transport { offset, length } => {
                payload(self, libc::NFT_PAYLOAD_TRANSPORT_HEADER, offset, length)
            }
        }
    }

    fn mask(self, mask: &[u8]) -> Rule {
        self.push("bitwise", |out| {
            out.put_be32(NFTA_REGISTER, REGISTER);
            out.put_be32(NFTA_BITWISE_DREG, REGISTER);
            out.put_be32(NFTA_BITWISE_LEN, mask.len() as u32);
            put_value(out, NFTA_BITWISE_MASK, mask);
            put_value(out, NFTA_BITWISE_XOR, &vec![0; mask.len()]);
        })
    }

    fn compare(self, operator: i32, value: &[u8]) -> Rule {
        self.push("cmp", |out| {
            out.put_be32(NFTA_REGISTER, REGISTER);
            out.put_be32(NFTA_CMP_OP, operator as u32);
            put_value(out, NFTA_CMP_DATA, value);
        })
    }

    fn set_conntrack(self, key: i32, value: &[u8]) -> Rule {
        let loaded = self.push("immediate", |out| {
            out.put_be32(NFTA_IMMEDIATE_DREG, REGISTER);
            put_value(out, NFTA_IMMEDIATE_DATA, value);
        });
        loaded.needing(CONNTRACK).push("ct", |out| {
            out.put_be32(NFTA_CT_KEY, key as u32);
            out.put_be32(NFTA_CT_SREG, REGISTER);
        })
    }

    fn verdict(self, code: i32, chain: Option<&str>) -> Rule {
        self.push("immediate", |out| {
            out.put_be32(NFTA_IMMEDIATE_DREG, libc::NFT_REG_VERDICT as u32);
            out.put_nested(NFTA_IMMEDIATE_DATA, |out| {
                out.put_nested(NFTA_DATA_VERDICT, |out| {
                    out.put_be32(NFTA_VERDICT_CODE, code as u32);
                    if let Some(chain) = chain {
                        out.put_string(NFTA_VERDICT_CHAIN, chain);
                    }
                });
            });
        })
    }

    fn needing(self, feature: Feature) -> Rule {
        Rule { feature, ..self }
    }

    fn push(mut self, name: &str, data: impl FnOnce(&mut Vec<u8>)) -> Rule {
        self.expressions.put_nested(NFTA_LIST_ELEM, |out| {
            out.put_string(NFTA_EXPR_NAME, name);
            out.put_nested(NFTA_EXPR_DATA, data);
        });
        self
    }
}

fn put_value(out: &mut Vec<u8>, kind: u16, value: &[u8]) {
    out.put_nested(kind, |out| out.put_attribute(NFTA_DATA_VALUE, value));
}
