//! The compact form of the record of an idle HTTP/1 connection.

use std::mem::take;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use once_cell::race::OnceBox;
use tidegate_base::common::ClientAddr;
use tidegate_base::common::memory::MemoryAccount;

use super::{LogDetails, SessionRecord, State};
use crate::access_log::TlsDetails;
use crate::listener::context::ListenerContext;
use crate::rule::Rule;
use crate::worker::registry::Tick;

/// A [`SessionRecord`] without the fields that only a TCP relay uses. The session counts as open
/// until the result of [`ParkedRecord::resume`] is dropped.
pub(crate) struct ParkedRecord {
    pub(crate) listener: Arc<ListenerContext>,
    rule: Arc<Rule>,
    client_ip: IpAddr,
    client_port: u16,
    started_us: u64,
    is_health_check: bool,
    is_shadow_rejected: bool,
    is_validation_only: bool,
    up: u64,
    down: u64,
    optional: Option<Box<OptionalFields>>,
}

/// The fields that a plaintext connection usually lacks.
#[derive(Default)]
struct OptionalFields {
    tls: Option<Box<TlsDetails>>,
    memory: OnceBox<MemoryAccount>,
    log_details: Option<Box<LogDetails>>,
    handshake_us: u32,
    client_scope_id: u32,
}

impl SessionRecord {
    /// Compacts the record of an HTTP/1 connection between two requests.
    pub(crate) fn park(mut self) -> ParkedRecord {
        self.state = State::Parked;
        let optional = OptionalFields {
            tls: self.tls.take(),
            memory: take(&mut self.memory),
            log_details: self.log_details.take(),
            handshake_us: self.handshake_us,
            client_scope_id: match self.client.0 {
                SocketAddr::V4(_) => 0,
                SocketAddr::V6(client) => client.scope_id(),
            },
        };
        ParkedRecord {
            listener: Arc::clone(&self.listener),
            rule: Arc::clone(&self.rule),
            client_ip: self.client.0.ip(),
            client_port: self.client.0.port(),
            started_us: self.started_us,
            is_health_check: self.is_health_check,
            is_shadow_rejected: *self.is_shadow_rejected.get_mut(),
            is_validation_only: *self.is_validation_only.get_mut(),
            up: *self.up.get_mut(),
            down: *self.down.get_mut(),
            optional: if optional.is_empty() { None } else { Some(Box::new(optional)) },
        }
    }
}

impl ParkedRecord {
    /// Reverses [`SessionRecord::park`].
    pub(crate) fn resume(self, registry_index: u32) -> SessionRecord {
        let OptionalFields { tls, memory, log_details, handshake_us, client_scope_id } =
            self.optional.map(|fields| *fields).unwrap_or_default();
        let mut client = SocketAddr::new(self.client_ip, self.client_port);
        if let SocketAddr::V6(client) = &mut client {
            client.set_scope_id(client_scope_id);
        }
        SessionRecord {
            listener: self.listener,
            rule: self.rule,
            client: ClientAddr(client),
            backend: None,
            tls,
            registry_index,
            first_alarm: Tick::PAST,
            started_us: self.started_us,
            handshake_us,
            wait_us: 0,
            connect_us: 0,
            attempts: 0,
            is_health_check: self.is_health_check,
            is_shadow_rejected: self.is_shadow_rejected.into(),
            is_validation_only: self.is_validation_only.into(),
            dialed: false,
            state: State::Open,
            serves_requests: true,
            is_delivering: false.into(),
            up: self.up.into(),
            down: self.down.into(),
            memory,
            log_details,
        }
    }
}

impl OptionalFields {
    fn is_empty(&self) -> bool {
        matches!(
            self,
            Self { tls: None, memory, log_details: None, handshake_us: 0, client_scope_id: 0 }
                if memory.get().is_none()
        )
    }
}
