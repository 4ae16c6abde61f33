//! The per-client bandwidth limits that apply to the bodies of one request.

use std::net::IpAddr;
use std::sync::Arc;

use tidegate_base::common::time;
use tidegate_limits::{ClientPacer, ClientPacers, Pacer};

/// The rule's and the route's pacers for a client, at the rates in force when its request arrived.
pub(in crate::http) struct ClientBandwidth([Option<ClientPacer>; 2]);

impl ClientBandwidth {
    /// The bandwidth of `client` under the rule's and the route's `limits`, or `None` without any.
    pub(in crate::http) fn for_client(
        limits: [Option<&Arc<ClientPacers>>; 2],
        client: IpAddr,
    ) -> Option<Arc<Self>> {
        limits.iter().flatten().next()?;
        let now = time::now();
        let pacers = limits.map(|pacers| pacers.map(|pacers| pacers.for_address(client, now)));
        Some(Arc::new(ClientBandwidth(pacers)))
    }

    /// The pacers for the request body.
    pub(in crate::http) fn upload(&self) -> [Option<&Pacer>; 2] {
        self.0.each_ref().map(|pacer| pacer.as_ref()?.upload().map(Arc::as_ref))
    }

    /// The pacers for the response body.
    pub(in crate::http) fn download(&self) -> [Option<&Pacer>; 2] {
        self.0.each_ref().map(|pacer| pacer.as_ref()?.download().map(Arc::as_ref))
    }
}
