//! The documented items of `tidegate::net` in 2e5edc43.

use std::fmt::Debug;
use std::hash::Hash;
use std::net::IpAddr;
use std::net::SocketAddr;
use std::net::TcpListener;
use std::net::UdpSocket;
use std::ops::Range;
use std::panic::RefUnwindSafe;
use std::panic::UnwindSafe;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::task::Context;
use std::task::Poll;
use std::time::Duration;
use std::time::Instant;

use super::*;

const _: () = { use tidegate::net::{ByteCounter, ClientHello, ClientHelloError, Family, Header, HeaderFault, HeaderVersion, Keepalive, MaybeTlsStream, PauseCause, Pauses, ProxyInfo, ProxyTlsInfo, RelayEnd, RelayOptions, ResolveError, Resolved, Resolver, Side, TcpOptions, bind_listener, bind_listeners, bind_udp, connect, connections_for, is_out_of_ports, is_resource_exhaustion, poll_accept, prefetch, raise_descriptor_limit, raise_thread_priority, read_header, read_hello, relay, relay_legs, write_header, write_local}; };
const _: () = { use tidegate::net::client_hello::{ClientHello, ClientHelloError, LARGEST_HELLO, read_hello}; };
const _: () = { use tidegate::net::connect::{connect, is_out_of_ports, is_resource_exhaustion}; };
const _: () = { use tidegate::net::descriptors::{connections_for, raise_descriptor_limit}; };
const _: () = { use tidegate::net::listener::{PauseCause, Pauses, pause, poll_accept}; };
const _: () = { use tidegate::net::options::{Keepalive, TcpOptions, bind_listener, bind_listeners, bind_udp}; };
const _: () = { use tidegate::net::prefetch::{prefetch}; };
const _: () = { use tidegate::net::priority::{raise_thread_priority}; };
const _: () = { use tidegate::net::proxy_header::{Header, HeaderFault, HeaderVersion, ProxyInfo, ProxyTlsInfo, read_header, write_header, write_local}; };
const _: () = { use tidegate::net::relay::{ByteCounter, MaybeTlsStream, RelayEnd, RelayOptions, Side, TlsStream, relay, relay_legs}; };
const _: () = { use tidegate::net::resolver::{Family, ResolveError, Resolved, Resolver}; };
const _: () = { use tidegate::net::tls::{CertInfo, Certificate, CertificateFiles, ClientsPlan, Expiring, ExpiringKind, FileRole, HandshakeFault, MOST_TICKET, MaterialError, OriginatePlan, Originator, RevocationLists, Roots, ServedPlan, Session, SetupError, TICKET_LIFETIME, TerminatePlan, Terminator, TicketKeys, TicketSecret, TicketSet, TlsMode, TlsPlan, TlsRoute, TlsVersion, Trust}; };
const _: () = { use tidegate::net::tls::plan::{ClientsPlan, OriginatePlan, ServedPlan, TerminatePlan, TlsMode, TlsPlan, TlsVersion, Trust}; };
const _: () = { use tidegate::net::tls::route::{TlsRoute, route}; };
const _: () = {
    fn moved<T: net::ByteCounter>(a: &T, b: u64, c: u64) { let _: () = T::moved(a, b, c); }
    fn is_over<T: net::ByteCounter>(a: &T) { let _: bool = T::is_over(a); }
    fn wants_progress<T: net::ByteCounter>(a: &T) { let _: bool = T::wants_progress(a); }
    fn progress<T: net::ByteCounter>(a: &T, b: Instant) { let _: () = T::progress(a, b); }
    #[derive(Debug)] struct Custom;
    impl net::ByteCounter for Custom {
        fn moved(self: &Self, _: u64, _: u64) { hidden() }
    }
};
const _: () = {
    fn _fields(net::ClientHello { server_name, alpn }: &net::ClientHello) {
        let _: Option<String> = field(server_name);
        let _: Vec<Vec<u8>> = field(alpn);
    }
    implements!(net::ClientHello: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &net::ClientHelloError) { match value {
        net::ClientHelloError::NotTls => {}
        net::ClientHelloError::Malformed(a) => { let _: &'static str = field(a); }
        net::ClientHelloError::TooLarge => {}
    } }
    implements!(net::ClientHelloError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _variants(value: &net::Family) { match value {
        net::Family::V4 => {}
        net::Family::V6 => {}
    } }
    fn of(a: IpAddr) { let _: net::Family = net::Family::of(a); }
    implements!(net::Family: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(net::Header { source, destination, local }: &net::Header) {
        let _: Option<SocketAddr> = field(source);
        let _: Option<SocketAddr> = field(destination);
        let _: bool = field(local);
    }
    implements!(net::Header: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &net::HeaderFault) { match value {
        net::HeaderFault::Missing => {}
        net::HeaderFault::Malformed(a) => { let _: &'static str = field(a); }
        net::HeaderFault::Unsupported(a) => { let _: &'static str = field(a); }
        net::HeaderFault::TooLarge => {}
        net::HeaderFault::Checksum => {}
    } }
    implements!(net::HeaderFault: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _variants(value: &net::HeaderVersion) { match value {
        net::HeaderVersion::V1 => {}
        net::HeaderVersion::V2 => {}
    } }
    implements!(net::HeaderVersion: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(net::Keepalive { idle, interval, count }: &net::Keepalive) {
        let _: Duration = field(idle);
        let _: Duration = field(interval);
        let _: u32 = field(count);
    }
    implements!(net::Keepalive: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &net::MaybeTlsStream) { match value {
        net::MaybeTlsStream::Bare(a) => { let _: tokio::net::TcpStream = field(a); }
        net::MaybeTlsStream::Sealed(a) => { let _: Box<net::relay::TlsStream> = field(a); }
    } }
    fn sealed(a: tokio::net::TcpStream, b: Box<net::tls::Session>) { let _: net::MaybeTlsStream = net::MaybeTlsStream::sealed(a, b); }
    fn socket(a: &net::MaybeTlsStream) { let _: &tokio::net::TcpStream = net::MaybeTlsStream::socket(a); }
    async fn end(a: &mut net::MaybeTlsStream) { let _: std::io::Result<()> = net::MaybeTlsStream::end(a).await; }
    fn into_socket(a: net::MaybeTlsStream) { let _: tokio::net::TcpStream = net::MaybeTlsStream::into_socket(a); }
    implements!(net::MaybeTlsStream: Send + Sync + Unpin + tokio::io::AsyncRead + tokio::io::AsyncWrite + Debug + From<tokio::net::TcpStream>);
};
const _: () = {
    fn _variants(value: &net::PauseCause) { match value {
        net::PauseCause::ProcessFiles => {}
        net::PauseCause::SystemFiles => {}
        net::PauseCause::Buffers => {}
        net::PauseCause::Memory => {}
        net::PauseCause::Handshakes => {}
        net::PauseCause::Other => {}
    } }
    fn _wait() { let _: Duration = net::PauseCause::WAIT; }
    fn label(a: net::PauseCause) { let _: &'static str = net::PauseCause::label(a); }
    implements!(net::PauseCause: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn count(a: &net::Pauses, b: net::PauseCause) { let _: () = net::Pauses::count(a, b); }
    fn add_to(a: &net::Pauses, b: &mut Vec<(&'static str, u64)>) { let _: () = net::Pauses::add_to(a, b); }
    implements!(net::Pauses: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + Default);
};
const _: () = {
    fn _fields<'a>(net::ProxyInfo { source, destination, server_name, alpn, tls }: &net::ProxyInfo<'a>) {
        let _: SocketAddr = field(source);
        let _: SocketAddr = field(destination);
        let _: Option<&'a str> = field(server_name);
        let _: Option<&'a [u8]> = field(alpn);
        let _: Option<net::ProxyTlsInfo<'a>> = field(tls);
    }
    implements!(net::ProxyInfo: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug);
};
const _: () = {
    fn _fields<'a>(net::ProxyTlsInfo { version, cipher, common_name, verified, resumed }: &net::ProxyTlsInfo<'a>) {
        let _: &'a str = field(version);
        let _: Option<&'a str> = field(cipher);
        let _: Option<&'a str> = field(common_name);
        let _: bool = field(verified);
        let _: bool = field(resumed);
    }
    implements!(net::ProxyTlsInfo: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug);
};
const _: () = {
    fn _variants(value: &net::RelayEnd) { match value {
        net::RelayEnd::Done { first } => { let _: net::Side = field(first); }
        net::RelayEnd::Idle => {}
        net::RelayEnd::Failed { side, after_its_end, error } => { let _: net::Side = field(side); let _: bool = field(after_its_end); let _: std::io::Error = field(error); }
    } }
    implements!(net::RelayEnd: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields<'a>(net::RelayOptions { idle_timeout, keepalive, upload, download, one_task }: &net::RelayOptions<'a>) {
        let _: Duration = field(idle_timeout);
        let _: Option<&'a net::Keepalive> = field(keepalive);
        let _: [Option<&'a traffic::Pacer>; 2] = field(upload);
        let _: [Option<&'a traffic::Pacer>; 2] = field(download);
        let _: bool = field(one_task);
    }
    implements!(net::RelayOptions: Send + Sync + Unpin + Clone + Copy + Debug + Default);
};
const _: () = {
    fn _variants(value: &net::ResolveError) { match value {
        net::ResolveError::NoAddress(a) => { let _: Arc<str> = field(a); }
        net::ResolveError::NoServer(a) => { let _: Arc<str> = field(a); }
        net::ResolveError::Failed { name, error } => { let _: Arc<str> = field(name); let _: String = field(error); }
        net::ResolveError::Setup(a) => { let _: String = field(a); }
    } }
    implements!(net::ResolveError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _fields(net::Resolved { addresses, valid_for, unanswered }: &net::Resolved) {
        let _: Vec<IpAddr> = field(addresses);
        let _: Duration = field(valid_for);
        let _: Option<net::Family> = field(unanswered);
    }
    fn with_known(a: &net::Resolved, b: &[IpAddr]) { let _: Vec<IpAddr> = net::Resolved::with_known(a, b); }
    implements!(net::Resolved: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn from_system() { let _: Result<net::Resolver, net::ResolveError> = net::Resolver::from_system(); }
    async fn resolve(a: &net::Resolver, b: &base::Host) { let _: Result<net::Resolved, net::ResolveError> = net::Resolver::resolve(a, b).await; }
    implements!(net::Resolver: Send + Sync + Unpin + Clone + Debug);
};
const _: () = {
    fn _variants(value: &net::Side) { match value {
        net::Side::Client => {}
        net::Side::Upstream => {}
    } }
    implements!(net::Side: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(net::TcpOptions { nodelay, keepalive, backlog, max_handshakes }: &net::TcpOptions) {
        let _: bool = field(nodelay);
        let _: net::Keepalive = field(keepalive);
        let _: u32 = field(backlog);
        let _: u32 = field(max_handshakes);
    }
    implements!(net::TcpOptions: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Default);
};
const _: () = { fn bind_listener(a: SocketAddr, b: &net::TcpOptions) { let _: std::io::Result<TcpListener> = net::bind_listener(a, b); } };
const _: () = { fn bind_listeners(a: SocketAddr, b: usize, c: &net::TcpOptions) { let _: std::io::Result<Vec<TcpListener>> = net::bind_listeners(a, b, c); } };
const _: () = { fn bind_udp(a: SocketAddr) { let _: std::io::Result<UdpSocket> = net::bind_udp(a); } };
const _: () = { let _: usize = net::client_hello::LARGEST_HELLO; };
const _: () = { async fn connect(a: SocketAddr, b: &net::TcpOptions) { let _: std::io::Result<tokio::net::TcpStream> = net::connect(a, b).await; } };
const _: () = { fn connections_for(a: u64) { let _: u64 = net::connections_for(a); } };
const _: () = { fn is_out_of_ports(a: &std::io::Error) { let _: bool = net::is_out_of_ports(a); } };
const _: () = { fn is_resource_exhaustion(a: &std::io::Error) { let _: bool = net::is_resource_exhaustion(a); } };
const _: () = { fn pause(a: &std::io::Error) { let _: Option<net::PauseCause> = net::listener::pause(a); } };
const _: () = { fn poll_accept(a: &tokio::net::TcpListener, b: &mut Context<'_>) { let _: Poll<Result<(tokio::net::TcpStream, SocketAddr), net::PauseCause>> = net::poll_accept(a, b); } };
const _: () = { fn prefetch(a: Range<usize>) { let _: () = net::prefetch(a); } };
const _: () = { fn raise_descriptor_limit() { let _: std::io::Result<u64> = net::raise_descriptor_limit(); } };
const _: () = { fn raise_thread_priority() { let _: std::io::Result<()> = net::raise_thread_priority(); } };
const _: () = { fn read_header(a: &[u8]) { let _: Result<Option<(net::Header, usize)>, net::HeaderFault> = net::read_header(a); } };
const _: () = { fn read_hello(a: &[u8]) { let _: Result<Option<net::ClientHello>, net::ClientHelloError> = net::read_hello(a); } };
const _: () = { fn relay<'a, M: net::ByteCounter>(a: &'a mut tokio::net::TcpStream, b: &'a mut tokio::net::TcpStream, c: net::RelayOptions<'a>, d: &'a M) { let _: _ = net::relay(a, b, c, d); } };
const _: () = { implements!(net::relay::TlsStream: Send + Sync + Unpin + Debug); };
const _: () = { fn relay_legs<'a, M: net::ByteCounter>(a: &'a mut net::MaybeTlsStream, b: &'a mut net::MaybeTlsStream, c: net::RelayOptions<'a>, d: &'a M) { let _: _ = net::relay_legs(a, b, c, d); } };
const _: () = {
    fn _fields(net::tls::CertInfo { identity, subject, not_before_ms, not_after_ms, serial, for_servers, for_clients }: &net::tls::CertInfo) {
        let _: base::Identity = field(identity);
        let _: String = field(subject);
        let _: u64 = field(not_before_ms);
        let _: u64 = field(not_after_ms);
        let _: String = field(serial);
        let _: bool = field(for_servers);
        let _: bool = field(for_clients);
    }
    fn of(a: &rustls::pki_types::CertificateDer<'_>) { let _: Result<net::tls::CertInfo, x509_cert::der::Error> = net::tls::CertInfo::of(a); }
    implements!(net::tls::CertInfo: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(net::tls::Certificate { files, facts, .. }: &net::tls::Certificate) {
        let _: net::tls::CertificateFiles = field(files);
        let _: net::tls::CertInfo = field(facts);
    }
    fn read(a: net::tls::CertificateFiles) { let _: Result<net::tls::Certificate, net::tls::MaterialError> = net::tls::Certificate::read(a); }
    fn dated(a: &net::tls::Certificate) { let _: _ = net::tls::Certificate::dated(a); }
    fn key_kind(a: &net::tls::Certificate) { let _: &'static str = net::tls::Certificate::key_kind(a); }
    implements!(net::tls::Certificate: Send + Sync + Unpin + PartialEq + Debug);
};
const _: () = {
    fn _fields(net::tls::CertificateFiles { cert, key, ocsp }: &net::tls::CertificateFiles) {
        let _: PathBuf = field(cert);
        let _: PathBuf = field(key);
        let _: Option<PathBuf> = field(ocsp);
    }
    fn has_key(a: &Path) { let _: bool = net::tls::CertificateFiles::has_key(a); }
    fn paths(a: &net::tls::CertificateFiles) { let _: _ = net::tls::CertificateFiles::paths(a); }
    implements!(net::tls::CertificateFiles: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _fields(net::tls::ClientsPlan { ca, required, crl }: &net::tls::ClientsPlan) {
        let _: Arc<net::tls::Roots> = field(ca);
        let _: bool = field(required);
        let _: Option<Arc<net::tls::RevocationLists>> = field(crl);
    }
    implements!(net::tls::ClientsPlan: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(net::tls::Expiring { kind, file, name, serial, from_ms, until_ms }: &net::tls::Expiring) {
        let _: net::tls::ExpiringKind = field(kind);
        let _: PathBuf = field(file);
        let _: String = field(name);
        let _: String = field(serial);
        let _: u64 = field(from_ms);
        let _: u64 = field(until_ms);
    }
    fn subject(a: &net::tls::Expiring) { let _: String = net::tls::Expiring::subject(a); }
    fn trouble(a: &net::tls::Expiring, b: u64) { let _: Option<String> = net::tls::Expiring::trouble(a, b); }
    fn remedy(a: &net::tls::Expiring) { let _: &'static str = net::tls::Expiring::remedy(a); }
    implements!(net::tls::Expiring: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &net::tls::ExpiringKind) { match value {
        net::tls::ExpiringKind::Certificate => {}
        net::tls::ExpiringKind::Authority => {}
        net::tls::ExpiringKind::RevocationList => {}
        net::tls::ExpiringKind::OcspResponse => {}
    } }
    fn label(a: net::tls::ExpiringKind) { let _: &'static str = net::tls::ExpiringKind::label(a); }
    implements!(net::tls::ExpiringKind: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + Hash + PartialOrd + Ord);
};
const _: () = {
    fn _variants(value: &net::tls::FileRole) { match value {
        net::tls::FileRole::Cert => {}
        net::tls::FileRole::Key => {}
        net::tls::FileRole::Ocsp => {}
        net::tls::FileRole::Ca => {}
        net::tls::FileRole::Crl => {}
        net::tls::FileRole::Users => {}
    } }
    implements!(net::tls::FileRole: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &net::tls::HandshakeFault) { match value {
        net::tls::HandshakeFault::Gone(a) => { let _: std::io::Error = field(a); }
        net::tls::HandshakeFault::Incompatible(a) => { let _: _ = field(a); }
        net::tls::HandshakeFault::NoCertificate => {}
        net::tls::HandshakeFault::Expired => {}
        net::tls::HandshakeFault::Revoked => {}
        net::tls::HandshakeFault::Untrusted(a) => { let _: _ = field(a); }
        net::tls::HandshakeFault::Refused(a) => { let _: _ = field(a); }
        net::tls::HandshakeFault::Protocol(a) => { let _: _ = field(a); }
    } }
    implements!(net::tls::HandshakeFault: Send + Sync + Unpin + Debug + std::error::Error + std::fmt::Display + From<std::io::Error>);
};
const _: () = { let _: usize = net::tls::MOST_TICKET; };
const _: () = {
    fn _fields(net::tls::MaterialError { which, what, remedy }: &net::tls::MaterialError) {
        let _: net::tls::FileRole = field(which);
        let _: String = field(what);
        let _: String = field(remedy);
    }
    implements!(net::tls::MaterialError: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq + Eq + std::error::Error + std::fmt::Display);
};
const _: () = {
    fn _fields(net::tls::OriginatePlan { trust, server_name, certificate }: &net::tls::OriginatePlan) {
        let _: net::tls::Trust = field(trust);
        let _: Option<String> = field(server_name);
        let _: Option<Arc<net::tls::Certificate>> = field(certificate);
    }
    implements!(net::tls::OriginatePlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn new(a: &net::tls::OriginatePlan, b: &base::Endpoint) { let _: net::tls::Originator = net::tls::Originator::new(a, b); }
    fn offering(a: &net::tls::Originator, b: &[&[u8]]) { let _: net::tls::Originator = net::tls::Originator::offering(a, b); }
    fn without_resumption(a: &net::tls::Originator) { let _: net::tls::Originator = net::tls::Originator::without_resumption(a); }
    fn fault(a: &net::tls::Originator) { let _: Option<&net::tls::SetupError> = net::tls::Originator::fault(a); }
    fn server_name(a: &net::tls::Originator) { let _: Option<&str> = net::tls::Originator::server_name(a); }
    async fn connect(a: &net::tls::Originator, b: &mut tokio::net::TcpStream) { let _: Result<Box<net::tls::Session>, net::tls::HandshakeFault> = net::tls::Originator::connect(a, b).await; }
    async fn connect_plainly(a: &net::tls::Originator, b: tokio::net::TcpStream) { let _: Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>, net::tls::HandshakeFault> = net::tls::Originator::connect_plainly(a, b).await; }
    async fn connect_plainly_by_h2(a: &net::tls::Originator, b: tokio::net::TcpStream) { let _: Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>, net::tls::HandshakeFault> = net::tls::Originator::connect_plainly_by_h2(a, b).await; }
    fn begin(a: &net::tls::Originator, b: tokio::net::TcpStream) { let _: Result<tokio_rustls::Connect<tokio::net::TcpStream>, net::tls::HandshakeFault> = net::tls::Originator::begin(a, b); }
    implements!(net::tls::Originator: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _fields(net::tls::RevocationLists { file, .. }: &net::tls::RevocationLists) {
        let _: PathBuf = field(file);
    }
    fn read(a: PathBuf) { let _: Result<net::tls::RevocationLists, net::tls::MaterialError> = net::tls::RevocationLists::read(a); }
    fn dated(a: &net::tls::RevocationLists) { let _: _ = net::tls::RevocationLists::dated(a); }
    fn der(a: &net::tls::RevocationLists) { let _: _ = net::tls::RevocationLists::der(a); }
    implements!(net::tls::RevocationLists: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + PartialEq + Debug);
};
const _: () = {
    fn _fields(net::tls::Roots { file, .. }: &net::tls::Roots) {
        let _: PathBuf = field(file);
    }
    fn read(a: PathBuf) { let _: Result<net::tls::Roots, net::tls::MaterialError> = net::tls::Roots::read(a); }
    fn dated(a: &net::tls::Roots) { let _: _ = net::tls::Roots::dated(a); }
    fn without_list(a: &net::tls::Roots, b: &net::tls::RevocationLists) { let _: Vec<&str> = net::tls::Roots::without_list(a, b); }
    fn der(a: &net::tls::Roots) { let _: _ = net::tls::Roots::der(a); }
    implements!(net::tls::Roots: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + PartialEq + Debug);
};
const _: () = {
    fn _fields(net::tls::ServedPlan { server_name, certificate }: &net::tls::ServedPlan) {
        let _: Option<String> = field(server_name);
        let _: Arc<net::tls::Certificate> = field(certificate);
    }
    implements!(net::tls::ServedPlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn agreed(a: &net::tls::Session) { let _: _ = net::tls::Session::agreed(a); }
    fn resumed(a: &net::tls::Session) { let _: bool = net::tls::Session::resumed(a); }
    fn version(a: &net::tls::Session) { let _: &'static str = net::tls::Session::version(a); }
    fn cipher(a: &net::tls::Session) { let _: Option<String> = net::tls::Session::cipher(a); }
    implements!(net::tls::Session: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn _variants(value: &net::tls::SetupError) { match value {
        net::tls::SetupError::Clients(a) => { let _: String = field(a); }
        net::tls::SetupError::NoSystemRoots => {}
        net::tls::SetupError::Tls(a) => { let _: _ = field(a); }
    } }
    implements!(net::tls::SetupError: Send + Sync + Unpin + Debug + std::error::Error + std::fmt::Display);
};
const _: () = { let _: Duration = net::tls::TICKET_LIFETIME; };
const _: () = {
    fn _fields(net::tls::TerminatePlan { certificates, clients, min_version, alpn }: &net::tls::TerminatePlan) {
        let _: Vec<net::tls::ServedPlan> = field(certificates);
        let _: Option<net::tls::ClientsPlan> = field(clients);
        let _: net::tls::TlsVersion = field(min_version);
        let _: Vec<Vec<u8>> = field(alpn);
    }
    implements!(net::tls::TerminatePlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn new(a: &net::tls::TerminatePlan) { let _: Result<net::tls::Terminator, net::tls::SetupError> = net::tls::Terminator::new(a, hidden()); }
    async fn accept(a: &net::tls::Terminator, b: &mut tokio::net::TcpStream, c: Vec<u8>) { let _: Result<(Box<net::tls::Session>, Option<base::Identity>), net::tls::HandshakeFault> = net::tls::Terminator::accept(a, b, c).await; }
    async fn accept_plainly(a: &net::tls::Terminator, b: tokio::net::TcpStream) { let _: Result<(tokio_rustls::server::TlsStream<tokio::net::TcpStream>, Option<base::Identity>), net::tls::HandshakeFault> = net::tls::Terminator::accept_plainly(a, b).await; }
    implements!(net::tls::Terminator: Send + Sync + Unpin + Debug);
};
const _: () = {
    fn new() { let _: Arc<net::tls::TicketKeys> = net::tls::TicketKeys::new(); }
    fn publish(a: &net::tls::TicketKeys, b: net::tls::TicketSet) { let _: () = net::tls::TicketKeys::publish(a, b); }
    fn current(a: &net::tls::TicketKeys) { let _: Arc<net::tls::TicketSet> = net::tls::TicketKeys::current(a); }
    fn ticketer(a: &Arc<net::tls::TicketKeys>, b: &[u8]) { let _: _ = net::tls::TicketKeys::ticketer(a, b); }
    implements!(net::tls::TicketKeys: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Debug + Default);
};
const _: () = {
    fn _fields(net::tls::TicketSecret { id, epoch, secret }: &net::tls::TicketSecret) {
        let _: [u8; 16] = field(id);
        let _: u64 = field(epoch);
        let _: [u8; 32] = field(secret);
    }
    fn new(a: u64, b: [u8; 32]) { let _: net::tls::TicketSecret = net::tls::TicketSecret::new(a, b); }
    implements!(net::tls::TicketSecret: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + PartialEq + Eq + Debug + zeroize::ZeroizeOnDrop);
};
const _: () = {
    fn _fields(net::tls::TicketSet { secrets, sealing, since_ms, shared }: &net::tls::TicketSet) {
        let _: Vec<net::tls::TicketSecret> = field(secrets);
        let _: Option<[u8; 16]> = field(sealing);
        let _: u64 = field(since_ms);
        let _: bool = field(shared);
    }
    implements!(net::tls::TicketSet: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + Default + PartialEq + Eq);
};
const _: () = {
    fn _variants(value: &net::tls::TlsMode) { match value {
        net::tls::TlsMode::Terminate(a) => { let _: net::tls::TerminatePlan = field(a); }
        net::tls::TlsMode::Passthrough => {}
    } }
    implements!(net::tls::TlsMode: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(net::tls::TlsPlan { mode, handshake_timeout, routes }: &net::tls::TlsPlan) {
        let _: net::tls::TlsMode = field(mode);
        let _: Duration = field(handshake_timeout);
        let _: Vec<net::tls::TlsRoute> = field(routes);
    }
    implements!(net::tls::TlsPlan: Send + Sync + Unpin + Clone + Debug + PartialEq);
};
const _: () = {
    fn _fields(net::tls::TlsRoute { server_name, alpn, backends }: &net::tls::TlsRoute) {
        let _: Option<String> = field(server_name);
        let _: Vec<Vec<u8>> = field(alpn);
        let _: Vec<base::Endpoint> = field(backends);
    }
    fn matches_name(a: &net::tls::TlsRoute, b: Option<&str>) { let _: bool = net::tls::TlsRoute::matches_name(a, b); }
    implements!(net::tls::TlsRoute: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq);
};
const _: () = {
    fn _variants(value: &net::tls::TlsVersion) { match value {
        net::tls::TlsVersion::Tls12 => {}
        net::tls::TlsVersion::Tls13 => {}
    } }
    implements!(net::tls::TlsVersion: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Copy + Debug + PartialEq + Eq + PartialOrd + Ord);
};
const _: () = {
    fn _variants(value: &net::tls::Trust) { match value {
        net::tls::Trust::System => {}
        net::tls::Trust::Roots(a) => { let _: Arc<net::tls::Roots> = field(a); }
        net::tls::Trust::Pinned(a) => { let _: Arc<net::tls::Roots> = field(a); }
        net::tls::Trust::Anybody => {}
    } }
    implements!(net::tls::Trust: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe + Clone + Debug + PartialEq);
};
const _: () = { fn route<'a>(a: &'a [net::tls::TlsRoute], b: Option<&str>, c: &[Vec<u8>]) { let _: Option<&'a net::tls::TlsRoute> = net::tls::route::route(a, b, c); } };
const _: () = { fn write_header(a: net::HeaderVersion, b: &net::ProxyInfo<'_>) { let _: Vec<u8> = net::write_header(a, b); } };
const _: () = { fn write_local(a: net::HeaderVersion) { let _: Vec<u8> = net::write_local(a); } };
