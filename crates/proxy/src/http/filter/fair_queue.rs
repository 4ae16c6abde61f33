//! Gives a request the ticket for a fair queue, from `fair_by` and `queue_priority`. The filter runs
//! after authentication, and never rejects a request.

use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use tidegate_http::key_values::KeyValues;
use tidegate_limits::request_limits::Principal as _;
use tidegate_limits::{IPV6_PREFIX, client_network, client_subnet};

use super::auth::principal::Authenticated;
use super::context::RequestContext;
use super::rate_limit::key_values;
use crate::plan::fair_by::{FairBy, FairKey};
use crate::plan::http_plan::HttpOptions;
use crate::upstream::{QueueClient, Ticket};

const IPV4_SUBNET_PREFIX: u8 = 24;
const IPV6_SUBNET_PREFIX: u8 = 48;

#[inline(never)]
pub(super) fn on_request(cx: &mut RequestContext<'_>) {
    let options = cx.options();
    let ticket = match options.fair_by.as_ref().and_then(|fair_by| identify(cx, fair_by)) {
        Some(client) => Ticket::new(client, options.queue_priority),
        None => ticket_for_address(options, cx.request.client.ip()),
    };
    cx.request.ticket = Some(ticket);
}

/// The ticket of a request whose client is known only by its address.
pub(in crate::http) fn ticket_for_address(options: &HttpOptions, address: IpAddr) -> Arc<Ticket> {
    Ticket::new(QueueClient::Network(client_network(address, IPV6_PREFIX)), options.queue_priority)
}

/// Returns `None` if the request counts by its address, as it does if it lacks a part of the key.
#[inline(never)]
fn identify(cx: &RequestContext<'_>, fair_by: &FairBy) -> Option<QueueClient> {
    match &*fair_by.parts {
        [FairKey::Client] => None,
        [FairKey::Subnet] => Some(QueueClient::Network(subnet(cx.request.client.ip()))),
        [FairKey::Geo(attribute)] => {
            cx.options().geoip.lookup(*attribute, cx.request.client.ip()).map(QueueClient::Geo)
        }
        parts => {
            let values: Option<Vec<_>> = parts.iter().map(|part| value_of(cx, part)).collect();
            let key_name = Arc::clone(&fair_by.name);
            Some(QueueClient::Value { key_name, value: values?.join(&b'|') })
        }
    }
}

fn value_of(cx: &RequestContext<'_>, part: &FairKey) -> Option<Vec<u8>> {
    let request = &*cx.request;
    let address = request.client.ip();
    let forwarded_user = request.auth.as_ref().and_then(|auth| auth.forwarded_user.as_deref());
    let principal = Authenticated { request, forwarded_user };
    let text = match part {
        FairKey::Client => client_network(address, IPV6_PREFIX).to_string(),
        FairKey::Subnet => subnet(address).to_string(),
        FairKey::Geo(attribute) => cx.options().geoip.lookup(*attribute, address)?.to_string(),
        FairKey::Rule => cx.rule.plan.name.to_string(),
        FairKey::Identity => cx.info.identity()?.to_owned(),
        FairKey::User => principal.key(None)?.into_owned(),
        FairKey::Claim(path) => principal.key(Some(path))?.into_owned(),
        FairKey::Value(name) => return request_value(cx, name),
    };
    Some(text.into_bytes())
}

/// Reads a header, cookie or query parameter. An ambiguous value counts as missing.
fn request_value(cx: &RequestContext<'_>, name: &str) -> Option<Vec<u8>> {
    let origin = cx.request.origin();
    cx.request.head.with_head(|head| match key_values(cx.http, &origin, head, name) {
        KeyValues::One(value) if !value.is_empty() => Some(value.to_vec()),
        _ => None,
    })
}

fn subnet(address: IpAddr) -> IpNet {
    client_subnet(address, Some(IPV4_SUBNET_PREFIX), IPV6_SUBNET_PREFIX)
}
