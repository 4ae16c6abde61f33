//! Networking and other system interfaces: socket options, listeners, relay and splice, TLS and
//! DNS. This is the only crate that contains `unsafe` code.

pub mod cgroup;
pub mod client_hello;
pub mod client_watch;
pub mod connect;
pub mod datagram;
pub mod descriptor_budget;
pub mod descriptors;
pub mod listener;
#[cfg(feature = "node")]
pub mod neighbor;
#[cfg(feature = "node")]
pub mod netlink;
pub mod options;
#[cfg(feature = "node")]
mod port_holder;
pub mod prefetch;
pub mod priority;
pub mod proxy_header;
pub mod relay;
pub mod resolver;
pub mod socket_memory;
#[cfg(feature = "node")]
pub mod socket_registry;
pub mod system;
pub mod tcp_info;
pub mod tls;
pub mod unix;
mod write_size;

pub use client_hello::{ClientHello, ClientHelloError, read_hello};
pub use client_watch::{CancellableStream, ClientWatch, ReceivedData};
pub use connect::{connect, is_out_of_ports};
pub use descriptor_budget::connections_for;
pub use descriptors::raise_descriptor_limit;
pub use listener::{PauseCause, Pauses, poll_accept};
#[cfg(feature = "node")]
pub use options::has_address;
pub use options::{Keepalive, TcpOptions, bind_listener, bind_listeners, bind_udp};
#[cfg(feature = "node")]
pub use port_holder::port_in_use_hint;
pub use prefetch::prefetch;
pub use priority::lower_thread_priority;
pub use priority::raise_thread_priority;
pub use proxy_header::{
    Header, HeaderFault, HeaderVersion, ProxyInfo, ProxyTlsInfo, read_header, write_header,
    write_local,
};
pub use relay::transport::RelayIo;
pub use relay::{
    ByteCounter, MaybeTlsStream, RelayEnd, RelayOptions, Side, close_both, relay, relay_legs,
    reset_on_close,
};
pub use relay::{RelayExtras, relay_or_reset, relay_with_extras};
pub use resolver::{Family, ResolveError, Resolved, Resolver};
#[cfg(feature = "node")]
pub use system::allocator::{Allocator, release_free_memory};
#[cfg(feature = "node")]
pub use system::host::{clock_is_synchronised, disk_space, executed_path, monotonic_clock};
#[cfg(feature = "node")]
pub use system::reader_gone::reader_gone;
#[cfg(feature = "node")]
pub use system::timer::PreciseTimer;
#[cfg(feature = "node")]
pub use system::user::{is_writable, switch_user};
pub use tidegate_base::common::file::is_resource_exhaustion;
