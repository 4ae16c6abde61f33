//! Validation of backends: uniqueness and TLS settings.

use std::collections::{HashMap, HashSet};
use std::num::NonZeroU32;
use std::sync::Arc;

use tidegate_base::common::{Endpoint, ServiceError};
use tidegate_net::tls::{OriginatePlan, TlsRoute};
use tidegate_proxy::upstream::BackendPlan;

use crate::error::quote;
use crate::file::{self, BackendTls, Items, Mode};
use crate::validate::Diagnostics;
use crate::validate::context::RuleContext;
use crate::validate::tls::originate;

/// TLS settings for backends that do not have their own.
#[derive(Clone, Default)]
pub(in crate::validate) struct DefaultTls {
    /// Whether TLS is enabled, even if its settings were rejected and `plan` is `None`.
    enabled: bool,
    pub(in crate::validate) plan: Option<Arc<OriginatePlan>>,
}

impl DefaultTls {
    pub(in crate::validate) fn from_plan(plan: Option<Arc<OriginatePlan>>) -> Self {
        DefaultTls { enabled: plan.is_some(), plan }
    }
}

/// Builds the default TLS settings for backends from the `backend_tls` of a rule or route.
pub(in crate::validate) fn default_tls(
    tls: &BackendTls,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> DefaultTls {
    match tls.enabled {
        true => DefaultTls { enabled: true, plan: originate::plan(tls, field_path, diagnostics) },
        false => DefaultTls::default(),
    }
}

/// Builds the default TLS settings for backends from the rule's `backend_tls`, and warns if the
/// rule also uses TLS passthrough.
pub(in crate::validate) fn rule_tls(
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> DefaultTls {
    let rule = context.rule;
    let Some(config) = &rule.backend_tls else { return DefaultTls::default() };
    let field_path = context.field("backend_tls");
    let plan = default_tls(config, &field_path, diagnostics);
    if rule.tls.as_ref().is_some_and(|tls| tls.mode == Mode::Passthrough) {
        let message = "backends receive TLS within TLS, because `mode: passthrough` does not \
                    decrypt the client's";
        diagnostics.warn(&field_path, message, "remove it, or write `mode: terminate`");
    }
    plan
}

/// Adds the backends that appear only in TLS routes.
pub(super) fn add_routed(
    routes: &[TlsRoute],
    tls: Option<&Arc<OriginatePlan>>,
    plans: &mut Vec<BackendPlan>,
) {
    let mut known: HashSet<_> = plans.iter().map(|plan| plan.address.clone()).collect();
    for backend in routes.iter().flat_map(|route| &route.backends) {
        if known.insert(backend.clone()) {
            let new = BackendPlan::new(backend.clone());
            plans.push(BackendPlan { tls: tls.cloned(), routed: true, ..new });
        }
    }
}

/// Builds the plans for `backends`, whose field is `list_path`.
pub(in crate::validate) fn plans(
    backends: &Items<file::Backend>,
    default: &DefaultTls,
    list_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Vec<BackendPlan> {
    let mut index_by_address: HashMap<_, usize> = HashMap::new();
    let mut index_by_name = HashMap::new();
    let mut plans = Vec::with_capacity(backends.len());
    for (i, backend) in backends.iter().enumerate() {
        let Some(backend) = backend else { continue };
        let field_path = format!("{list_path}[{i}]");
        check_source(backend, &field_path, diagnostics);
        let Some(address) = &backend.endpoint() else { continue };
        let scheme_tls = backend.address.as_ref().and_then(|address| address.0.tls);
        if let Some(first) = index_by_address.insert(address.clone(), i) {
            let message = format!("{address} duplicates backends[{first}]");
            diagnostics.error(
                &format!("{field_path}.address"),
                message,
                "keep one, and set its share with `weight`",
            );
        }
        if let Some(name) = &backend.name
            && let Some(first) = index_by_name.insert(name, i)
        {
            let message = format!("`{name}` is already the name of backends[{first}]");
            diagnostics.error(
                &format!("{field_path}.name"),
                message,
                "give each backend a unique name",
            );
        }
        if backend.check_port.is_some() && address.unix_path().is_some() {
            let message = "a Unix socket has no ports, and is checked directly";
            diagnostics.error(&format!("{field_path}.check_port"), message, "remove it");
        }
        let has_tls = backend.tls.as_ref().map_or(default.enabled, |tls| tls.enabled);
        if scheme_tls.is_some_and(|scheme_tls| scheme_tls != has_tls) {
            let (message, scheme) = match has_tls {
                true => ("uses `http://`, but TLS is enabled for this backend", "https://"),
                false => ("uses `https://`, but TLS is disabled for this backend", "http://"),
            };
            diagnostics.error(
                &format!("{field_path}.address"),
                message,
                format!("write `{scheme}{address}`"),
            );
        }
        let tls = backend_tls_plan(backend, default, &field_path, diagnostics);
        if let Some(tls) = &tls {
            originate::check_setup(tls, address, &field_path, diagnostics);
        }
        plans.push(BackendPlan {
            name: backend.name.as_deref().map(Arc::from),
            address: address.clone(),
            weight: backend.weight,
            zone: backend.zone.as_deref().map(Arc::from),
            backup: backend.backup,
            max_connections: backend.max_connections.and_then(NonZeroU32::new),
            tls,
            routed: false,
        });
    }
    if !plans.is_empty() && plans.iter().all(|backend| backend.weight == 0) {
        diagnostics.warn(
            list_path,
            "every weight is 0, so no backend receives traffic",
            "set at least one weight above 0",
        );
    }
    plans
}

/// Checks that `backend` has only one source of addresses, and that a service is valid.
fn check_source(backend: &file::Backend, field_path: &str, diagnostics: &mut Diagnostics<'_>) {
    let field = |key: &str| format!("{field_path}.{key}");
    let sources = [
        backend.address.as_ref().map(|_| "address"),
        backend.srv.as_ref().map(|_| "srv"),
        backend.kubernetes.as_ref().map(|_| "kubernetes"),
        backend.consul.as_ref().map(|_| "consul"),
    ];
    let mut sources = sources.into_iter().flatten();
    let Some(source) = sources.next() else { return };
    if let Some(second) = sources.next() {
        let message = format!("cannot be combined with `{source}`");
        return diagnostics.error(&field(second), message, "keep one of them");
    }
    if backend.port.is_some() && source != "kubernetes" {
        let hint = "remove it; an address is written `host:port`";
        diagnostics.error(&field("port"), "applies only with `kubernetes`", hint);
    }
    if backend.tag.is_some() && source != "consul" {
        diagnostics.error(&field("tag"), "applies only with `consul`", "remove it");
    }
    if let Some(Err(error)) = backend.service() {
        let (key, value) = match error {
            ServiceError::KubernetesName => ("kubernetes", &backend.kubernetes),
            ServiceError::Port => ("port", &backend.port),
            ServiceError::ConsulName => ("consul", &backend.consul),
            ServiceError::Tag => ("tag", &backend.tag),
        };
        let message = format!("{} {error}", quote(value.as_deref().unwrap_or_default()));
        diagnostics.error(&field(key), message, error.hint());
    }
}

/// The `check_port` of each backend that has one.
pub(in crate::validate) fn check_ports(
    backends: Option<&Items<file::Backend>>,
) -> HashMap<Endpoint, u16> {
    let with_port = |backend: &file::Backend| {
        let port = backend.check_port?;
        Some((backend.endpoint()?, port))
    };
    backends.into_iter().flatten().flatten().filter_map(with_port).collect()
}

/// The backend's own TLS settings or the rule's, with the backend's `server_name` applied.
fn backend_tls_plan(
    backend: &file::Backend,
    default: &DefaultTls,
    field_path: &str,
    diagnostics: &mut Diagnostics<'_>,
) -> Option<Arc<OriginatePlan>> {
    let (has_tls, mut plan) = match &backend.tls {
        Some(BackendTls { enabled: false, .. }) => (false, None),
        Some(config) => (true, originate::plan(config, &format!("{field_path}.tls"), diagnostics)),
        None => (default.enabled, default.plan.clone()),
    };
    let Some(name) = &backend.server_name else { return plan };
    let field = format!("{field_path}.server_name");
    // A disabled section is dropped when the file is read, so only its position remains.
    let owner = field_path.rsplit_once(".backends[").map_or(field_path, |(owner, _)| owner);
    let sections = [format!("{field_path}.tls"), format!("{owner}.backend_tls")];
    if !has_tls && sections.iter().any(|section| diagnostics.positions.has(section)) {
        diagnostics.warn(&field, "has no effect, because TLS is disabled", "remove it");
    } else if !has_tls {
        let message = "does not enable TLS, so this backend would get plaintext";
        diagnostics.unsafe_setting(&field, message, "add `tls: {}` to this backend, or remove it");
        plan = originate::plan(&BackendTls::default(), &field, diagnostics);
    }
    if backend.tls.as_ref().is_some_and(|tls| tls.server_name.is_some()) {
        let message = "conflicts with `tls.server_name` of this backend";
        diagnostics.error(&field, message, "keep one of them");
    }
    let server_name = Some(name.0.clone());
    plan.map(|plan| Arc::new(OriginatePlan { server_name, ..(*plan).clone() }))
}
