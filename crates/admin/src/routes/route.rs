//! The admin endpoints, with their access rules and methods.

use hyper::Method;

use crate::node_api::ChangeKind;
use crate::operations::{Effect, OperationId};
use crate::{assets, manual};

/// An endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Index,
    Live,
    Ready,
    Metrics,
    EventStream,
    OverviewStream,
    /// A static file: its content type and content.
    Asset(&'static str, &'static str),
    /// A page of the manual.
    Manual(manual::Page),
    Session,
    Operation(OperationId),
}

impl Route {
    /// Returns the endpoint at `path`. If a GET and a POST operation share the path, `method`
    /// selects between them. An endpoint is returned even for a wrong method, so that the caller
    /// can respond with 405.
    pub(super) fn find(path: &str, method: &Method) -> Option<Route> {
        let is_other_method = |id: &OperationId| id.spec().method().is_safe() != method.is_safe();
        if let Some(id) = operations_at(path).min_by_key(is_other_method) {
            return Some(Route::Operation(id));
        }
        if let Some((content_type, text)) = assets::find(path) {
            return Some(Route::Asset(content_type, text));
        }
        if let Some(page) = manual::Page::find(path) {
            return Some(Route::Manual(page));
        }
        Some(match path {
            "/" => Route::Index,
            "/livez" => Route::Live,
            "/readyz" => Route::Ready,
            "/metrics" => Route::Metrics,
            "/api/v1/events/stream" => Route::EventStream,
            "/api/v1/overview/stream" => Route::OverviewStream,
            "/api/v1/session" => Route::Session,
            _ => return None,
        })
    }

    /// Whether the route needs no token: the probes, the manual, and the static files that the
    /// sign-in page loads.
    pub(super) fn is_public(self) -> bool {
        matches!(self, Route::Live | Route::Ready | Route::Asset(..) | Route::Manual(_))
    }

    /// The resource that the route changes, if the change gives control of the whole cluster.
    pub(super) fn privileged_subject(self) -> Option<&'static str> {
        match self {
            Route::Operation(OperationId::CreateInvitation) => Some("the cluster's members"),
            Route::Operation(OperationId::CreateToken | OperationId::RevokeToken) => Some("tokens"),
            Route::Operation(OperationId::RotateKeys) => Some("the gossip key"),
            _ if self.effect() == Effect::Reconfigure => Some("the shared configuration"),
            _ => None,
        }
    }

    pub(super) fn effect(self) -> Effect {
        match self {
            Route::Operation(id) => id.spec().effect,
            _ => Effect::Read,
        }
    }

    pub(super) fn is_mutating(self) -> bool {
        !matches!(self.effect(), Effect::Read | Effect::Lookup)
    }

    /// The kind of change, for a route that must not overlap with the handover of an upgrade.
    pub(super) fn change_kind(self) -> Option<ChangeKind> {
        match self.effect() {
            Effect::Read | Effect::Lookup | Effect::Replace => None,
            Effect::Reconfigure => Some(ChangeKind::SharedConfig),
            Effect::Change => Some(ChangeKind::Command),
        }
    }

    /// Whether it is served under any host name, as probes require.
    pub(super) fn accepts_any_host(self) -> bool {
        matches!(self, Route::Live | Route::Ready)
    }

    /// The value of the `Allow` header.
    pub(super) fn allowed_methods(self) -> &'static str {
        match self {
            Route::Operation(id) if operations_at(id.spec().path).count() > 1 => "GET, HEAD, POST",
            Route::Session => "POST, DELETE",
            _ if self.effect() != Effect::Read => "POST",
            _ => "GET, HEAD",
        }
    }

    pub(super) fn accepts_method(self, method: &Method) -> bool {
        if self == Route::Session {
            method == Method::POST || method == Method::DELETE
        } else if self.effect() != Effect::Read {
            method == Method::POST
        } else {
            method == Method::GET || method == Method::HEAD
        }
    }
}

fn operations_at(path: &str) -> impl Iterator<Item = OperationId> {
    OperationId::ALL.iter().map(|(id, _)| *id).filter(move |id| id.spec().path == path)
}
