//! Access to netfilter for rules with `forwarding: kernel`. This crate makes no decisions, reads no
//! clock, and never waits for a packet. `docs/internals/kernel-forwarding.md` explains the kernel's
//! behavior.
//!
//! ```text
//! first packet → host's input chains → queue (Firewall) → Datapath::receive → the caller decides
//!              → Datapath::admit: NAT entry (Conntrack), and the packet is sent again → backend
//! other packets → the kernel's NAT → backend or client
//! ```

#![forbid(unsafe_code)]

mod conntrack;
mod datapath;
mod dns;
mod error;
mod flow;
mod host;
#[cfg(test)]
mod kernel_tests;
mod nftables;
mod packet;
mod queue;
mod raw;
mod segment;
mod socket;
mod sysctl;

pub use conntrack::{Conntrack, Dump, EventFilter};
pub use datapath::{Batch, Datapath};
pub use error::{CreateError, Error};
pub use flow::{
    Counters, Ending, Event, FLOW_LABEL, Flow, FlowCopy, FlowKey, FlowState, Listener, NewFlow,
    Protocol,
};
pub use host::{check_host, check_sysctls};
pub use nftables::{DroppingChain, Firewall, dropping_chains, remove_shared_table};
pub use packet::Packet;
pub use segment::{Capture, Content, End, Numbers, Segment, Signal};
pub use sysctl::{TableUsage, table_usage};

/// The parsers, for the fuzz target.
#[doc(hidden)]
pub mod parsers {
    pub use crate::conntrack::message::decode_entry;
    pub use crate::nftables::inspect::find_dropping_chains;
    pub use crate::packet::{Queued, classify};
}
