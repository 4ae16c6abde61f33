//! The documented items of `tidegate::base` in 2e5edc43.

use std::fmt::Debug;
use std::fs::File;
use std::hash::Hash;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::path::Path;
use std::str::FromStr;
use std::string::ToString;
use std::sync::Arc;
use std::time::Duration;
use std::time::Instant;

use super::*;

const _: () = { use tidegate::base::{Actor, BackendAddr, BackendKey, BootId, ClientAddr, DrainWatch, Draining, DurationError, Endpoint, EndpointError, GossipAddr, Host, Identity, KeyHash, LimitId, ListenAddr, NodeId, NodeName, PhaseHistogram, Publisher, Ratio, RuleName, View, drain_signal, hex, parse_duration, publish_and_view, spawn_supervised, stable_hash}; };
const _: () = { use tidegate::base::addr::{BackendAddr, ClientAddr, Endpoint, EndpointError, GossipAddr, Host, ListenAddr}; };
const _: () = { use tidegate::base::cell::{Publisher, View, ViewGuard, publish_and_view}; };
const _: () = { use tidegate::base::drain::{DrainSignal, DrainWatch, Draining, drain_signal}; };
const _: () = { use tidegate::base::duration::{DurationError, parse_duration}; };
const _: () = { use tidegate::base::events::{Event, EventKind, EventSink}; };
const _: () = { use tidegate::base::file::{may_be_replaced, open, open_typed, read_text}; };
const _: () = { use tidegate::base::hex::{hex}; };
const _: () = { use tidegate::base::id::{Actor, BackendKey, BootId, KeyHash, LimitId, NodeId, NodeName, RuleName, stable_hash}; };
const _: () = { use tidegate::base::identity::{Identity}; };
const _: () = { use tidegate::base::ratio::{Ratio}; };
const _: () = { use tidegate::base::secrecy::{looks_secret, names_scheme, names_secret, names_subject}; };
const _: () = { use tidegate::base::tasks::{spawn_supervised}; };
const _: () = { use tidegate::base::text::{TextError, decode, first_fault, masked, masked_lines, printable, push_printable, steers}; };
const _: () = { use tidegate::base::time::{http_date, now, of_rfc3339, rfc3339, unix_ms}; };
const _: () = { use tidegate::base::whole_file::{Access, create, replace, replace_by}; };
const _: () = {
    fn _fields(base::Actor { node, boot }: &base::Actor) {
        let _: base::NodeId = field(node);
        let _: base::BootId = field(boot);
    }
    implements!(base::Actor: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned + std::fmt::Display);
};
const _: () = {
    fn _fields(base::BackendAddr(a): &base::BackendAddr) {
        let _: SocketAddr = field(a);
    }
    fn ip(a: base::BackendAddr) { let _: IpAddr = base::BackendAddr::ip(a); }
    implements!(base::BackendAddr: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + std::fmt::Display);
};
const _: () = {
    fn _fields(base::BackendKey { rule, address }: &base::BackendKey) {
        let _: base::RuleName = field(rule);
        let _: SocketAddr = field(address);
    }
    fn id(a: &base::BackendKey) { let _: u64 = base::BackendKey::id(a); }
    implements!(base::BackendKey: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned);
};
const _: () = {
    const fn new(a: u64) { let _: base::BootId = base::BootId::new(a); }
    fn bits(a: base::BootId) { let _: u64 = base::BootId::bits(a); }
    implements!(base::BootId: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned + std::fmt::Display);
};
const _: () = {
    fn _fields(base::ClientAddr(a): &base::ClientAddr) {
        let _: SocketAddr = field(a);
    }
    fn ip(a: base::ClientAddr) { let _: IpAddr = base::ClientAddr::ip(a); }
    implements!(base::ClientAddr: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + std::fmt::Display);
};
const _: () = {
    fn stage(a: &base::DrainWatch) { let _: base::Draining = base::DrainWatch::stage(a); }
    async fn reached(a: &mut base::DrainWatch, b: base::Draining) { let _: () = base::DrainWatch::reached(a, b).await; }
    implements!(base::DrainWatch: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug);
};
const _: () = {
    fn _variants(value: &base::Draining) { match value {
        base::Draining::No => {}
        base::Draining::Started => {}
        base::Draining::Over => {}
    } }
    implements!(base::Draining: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq + PartialOrd + Ord);
};
const _: () = {
    fn _variants(value: &base::DurationError) { match value {
        base::DurationError::NoUnit(a) => { let _: String = field(a); }
        base::DurationError::Months(a) => { let _: String = field(a); }
        base::DurationError::OutOfRange => {}
        base::DurationError::Unreadable => {}
    } }
    fn remedy(a: &base::DurationError) { let _: String = base::DurationError::remedy(a); }
    implements!(base::DurationError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + std::fmt::Display + std::error::Error);
};
const _: () = {
    fn _fields(base::Endpoint { host, port }: &base::Endpoint) {
        let _: base::Host = field(host);
        let _: u16 = field(port);
    }
    fn literal(a: &base::Endpoint) { let _: Option<SocketAddr> = base::Endpoint::literal(a); }
    implements!(base::Endpoint: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + From<SocketAddr> + FromStr + std::fmt::Display);
};
const _: () = {
    fn _variants(value: &base::EndpointError) { match value {
        base::EndpointError::NoPort(a) => { let _: String = field(a); }
        base::EndpointError::BadPort(a) => { let _: String = field(a); }
        base::EndpointError::BadHost(a) => { let _: String = field(a); }
    } }
    implements!(base::EndpointError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _fields(base::GossipAddr(a): &base::GossipAddr) {
        let _: SocketAddr = field(a);
    }
    fn ip(a: base::GossipAddr) { let _: IpAddr = base::GossipAddr::ip(a); }
    implements!(base::GossipAddr: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + std::fmt::Display);
};
const _: () = {
    fn _variants(value: &base::Host) { match value {
        base::Host::Ip(a) => { let _: IpAddr = field(a); }
        base::Host::Name(a) => { let _: Arc<str> = field(a); }
    } }
    implements!(base::Host: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash + PartialOrd + Ord);
};
const _: () = {
    fn _fields(base::Identity { common_name, uris, dns }: &base::Identity) {
        let _: Option<String> = field(common_name);
        let _: Vec<String> = field(uris);
        let _: Vec<String> = field(dns);
    }
    fn names(a: &base::Identity) { let _: _ = base::Identity::names(a); }
    fn name(a: &base::Identity) { let _: &str = base::Identity::name(a); }
    implements!(base::Identity: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq + std::fmt::Display);
};
const _: () = {
    fn _fields(base::KeyHash(a): &base::KeyHash) {
        let _: u64 = field(a);
    }
    implements!(base::KeyHash: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned);
};
const _: () = {
    fn _fields(base::LimitId(a): &base::LimitId) {
        let _: u64 = field(a);
    }
    fn of_rule(a: &base::RuleName) { let _: base::LimitId = base::LimitId::of_rule(a); }
    fn part(a: base::LimitId, b: &str) { let _: base::LimitId = base::LimitId::part(a, b); }
    implements!(base::LimitId: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned);
};
const _: () = {
    fn _fields(base::ListenAddr(a): &base::ListenAddr) {
        let _: SocketAddr = field(a);
    }
    fn ip(a: base::ListenAddr) { let _: IpAddr = base::ListenAddr::ip(a); }
    fn covers(a: base::ListenAddr, b: IpAddr) { let _: bool = base::ListenAddr::covers(a, b); }
    fn overlaps(a: base::ListenAddr, b: base::ListenAddr) { let _: bool = base::ListenAddr::overlaps(a, b); }
    implements!(base::ListenAddr: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + std::fmt::Display);
};
const _: () = {
    fn _fields(base::NodeId(a): &base::NodeId) {
        let _: u64 = field(a);
    }
    implements!(base::NodeId: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned + std::fmt::Display);
};
const _: () = {
    fn _fields(base::NodeName(a): &base::NodeName) {
        let _: Arc<str> = field(a);
    }
    implements!(base::NodeName: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned + From<&'static str> + std::fmt::Display);
};
const _: () = {
    fn _fields(base::PhaseHistogram { phase, bounds, counts, sum }: &base::PhaseHistogram) {
        let _: &'static str = field(phase);
        let _: &'static [f64] = field(bounds);
        let _: Vec<u64> = field(counts);
        let _: f64 = field(sum);
    }
    implements!(base::PhaseHistogram: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq);
};
const _: () = {
    fn publish<T>(a: &base::Publisher<T>, b: T) { let _: () = <base::Publisher<T>>::publish(a, b); }
    fn publish_shared<T>(a: &base::Publisher<T>, b: Arc<T>) { let _: () = <base::Publisher<T>>::publish_shared(a, b); }
    fn view<T>(a: &base::Publisher<T>) { let _: base::View<T> = <base::Publisher<T>>::view(a); }
    fn current<T>(a: &base::Publisher<T>) { let _: Arc<T> = <base::Publisher<T>>::current(a); }
};
const _: () = {
    fn percent(a: f32) { let _: base::Ratio = base::Ratio::percent(a); }
    fn fraction(a: base::Ratio) { let _: f32 = base::Ratio::fraction(a); }
    implements!(base::Ratio: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + PartialOrd);
};
const _: () = {
    fn _fields(base::RuleName(a): &base::RuleName) {
        let _: Arc<str> = field(a);
    }
    implements!(base::RuleName: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + Hash + PartialOrd + Ord + serde::Serialize + serde::de::DeserializeOwned + From<&'static str> + std::fmt::Display);
};
const _: () = {
    fn load<T>(a: &base::View<T>) { let _: base::cell::ViewGuard<T> = <base::View<T>>::load(a); }
    fn load_full<T>(a: &base::View<T>) { let _: Arc<T> = <base::View<T>>::load_full(a); }
};
const _: () = {
    fn watch(a: &base::drain::DrainSignal) { let _: base::DrainWatch = base::drain::DrainSignal::watch(a); }
    fn advance(a: &base::drain::DrainSignal, b: base::Draining) { let _: () = base::drain::DrainSignal::advance(a, b); }
    implements!(base::drain::DrainSignal: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug);
};
const _: () = { fn drain_signal() { let _: (base::drain::DrainSignal, base::DrainWatch) = base::drain_signal(); } };
const _: () = {
    fn _fields(base::events::Event { kind, subject, text }: &base::events::Event) {
        let _: base::events::EventKind = field(kind);
        let _: String = field(subject);
        let _: String = field(text);
    }
    implements!(base::events::Event: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &base::events::EventKind) { match value {
        base::events::EventKind::NodeStarted => {}
        base::events::EventKind::NodeStopping => {}
        base::events::EventKind::NodeJoined => {}
        base::events::EventKind::NodeFailed => {}
        base::events::EventKind::NodeLeft => {}
        base::events::EventKind::BackendUp => {}
        base::events::EventKind::BackendDown => {}
        base::events::EventKind::BackendEjected => {}
        base::events::EventKind::BackendReadmitted => {}
        base::events::EventKind::CircuitOpened => {}
        base::events::EventKind::CircuitClosed => {}
        base::events::EventKind::BackendDrained => {}
        base::events::EventKind::BackendUndrained => {}
        base::events::EventKind::BackendChanged => {}
        base::events::EventKind::ClientBanned => {}
        base::events::EventKind::ClientUnbanned => {}
        base::events::EventKind::ConfigReloaded => {}
        base::events::EventKind::ConfigRefused => {}
        base::events::EventKind::ConfigApplied => {}
        base::events::EventKind::ConfigRolledBack => {}
        base::events::EventKind::ConfigConflict => {}
        base::events::EventKind::CertificateExpiring => {}
        base::events::EventKind::CertificatesRenewed => {}
        base::events::EventKind::CertificateOrderFailed => {}
        base::events::EventKind::MemoryPressure => {}
        base::events::EventKind::MemoryRecovered => {}
        base::events::EventKind::NodeUpgraded => {}
        base::events::EventKind::UpgradeFailed => {}
        base::events::EventKind::FloatingIpAcquired => {}
        base::events::EventKind::FloatingIpReleased => {}
        base::events::EventKind::FloatingIpFailed => {}
    } }
    fn _all() { let _: &'static [base::events::EventKind] = base::events::EventKind::ALL; }
    fn name(a: base::events::EventKind) { let _: &'static str = base::events::EventKind::name(a); }
    implements!(base::events::EventKind: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash);
};
const _: () = {
    fn new(a: impl Fn(base::events::Event) + Send + Sync + 'static) { let _: base::events::EventSink = base::events::EventSink::new(a); }
    fn tell(a: &base::events::EventSink, b: base::events::EventKind, c: impl ToString, d: impl ToString) { let _: () = base::events::EventSink::tell(a, b, c, d); }
    implements!(base::events::EventSink: Send + Sync + Unpin + Clone + Default + Debug);
};
const _: () = { fn may_be_replaced(a: &Path) { let _: std::io::Result<()> = base::file::may_be_replaced(a); } };
const _: () = { fn open(a: &Path) { let _: std::io::Result<File> = base::file::open(a); } };
const _: () = { fn open_typed(a: &Path) { let _: std::io::Result<File> = base::file::open_typed(a); } };
const _: () = { fn read_text(a: File, b: u64) { let _: std::io::Result<String> = base::file::read_text(a, b); } };
const _: () = { fn hex(a: &[u8]) { let _: String = base::hex(a); } };
const _: () = { fn parse_duration(a: &str) { let _: Result<Duration, base::DurationError> = base::parse_duration(a); } };
const _: () = { fn publish_and_view<T>(a: T) { let _: (base::Publisher<T>, base::View<T>) = base::publish_and_view(a); } };
const _: () = { fn looks_secret(a: &str) { let _: bool = base::secrecy::looks_secret(a); } };
const _: () = { fn names_scheme(a: &str) { let _: bool = base::secrecy::names_scheme(a); } };
const _: () = { fn names_secret(a: &str) { let _: bool = base::secrecy::names_secret(a); } };
const _: () = { fn names_subject(a: &str) { let _: bool = base::secrecy::names_subject(a); } };
const _: () = { fn spawn_supervised<F>(a: &'static str, b: F) where F: Future<Output = ()> + Send + 'static { let _: tokio::task::JoinHandle<()> = base::spawn_supervised(a, b); } };
const _: () = { fn stable_hash(a: u64, b: &[u8]) { let _: u64 = base::stable_hash(a, b); } };
const _: () = {
    fn _variants(value: &base::text::TextError) { match value {
        base::text::TextError::Utf8(a) => { let _: u64 = field(a); }
        base::text::TextError::Utf16 => {}
    } }
    implements!(base::text::TextError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = { fn decode(a: Vec<u8>) { let _: Result<String, base::text::TextError> = base::text::decode(a); } };
const _: () = { fn first_fault(a: &str, b: &str) { let _: String = base::text::first_fault(a, b); } };
const _: () = { fn masked(a: &str) { let _: String = base::text::masked(a); } };
const _: () = { fn masked_lines(a: &str) { let _: String = base::text::masked_lines(a); } };
const _: () = { fn printable(a: &str, b: usize) { let _: String = base::text::printable(a, b); } };
const _: () = { fn push_printable(a: &mut String, b: char) { let _: () = base::text::push_printable(a, b); } };
const _: () = { fn steers(a: char) { let _: bool = base::text::steers(a); } };
const _: () = { fn http_date(a: u64) { let _: String = base::time::http_date(a); } };
const _: () = { fn now() { let _: Instant = base::time::now(); } };
const _: () = { fn of_rfc3339(a: &str) { let _: Option<u64> = base::time::of_rfc3339(a); } };
const _: () = { fn rfc3339(a: u64) { let _: String = base::time::rfc3339(a); } };
const _: () = { fn unix_ms() { let _: u64 = base::time::unix_ms(); } };
const _: () = {
    fn _fields(base::whole_file::Access { mode, owner }: &base::whole_file::Access) {
        let _: u32 = field(mode);
        let _: Option<(u32, u32)> = field(owner);
    }
    fn _private() { let _: base::whole_file::Access = base::whole_file::Access::PRIVATE; }
    implements!(base::whole_file::Access: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = { fn create(a: &Path, b: &[u8], c: base::whole_file::Access) { let _: std::io::Result<()> = base::whole_file::create(a, b, c); } };
const _: () = { fn replace(a: &Path, b: &[u8], c: base::whole_file::Access) { let _: std::io::Result<()> = base::whole_file::replace(a, b, c); } };
const _: () = { fn replace_by(a: &Path, b: &Path, c: &[u8], d: base::whole_file::Access) { let _: std::io::Result<()> = base::whole_file::replace_by(a, b, c, d); } };
