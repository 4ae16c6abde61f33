//! The admin endpoints, with their access rules and methods.

use hyper::Method;

use crate::admin::commands::CommandKind;
use crate::admin::key_usage::{self, KeyAction};
use crate::admin::node_api::ChangeKind;
use crate::admin::views::View;
use crate::admin::{assets, connections, manual, purge, shared_config, upgrade};

/// An endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Index,
    Live,
    Ready,
    Metrics,
    View(View),
    Peers,
    Events,
    EventStream,
    Overview,
    OverviewStream,
    /// A static file: its content type and content.
    Asset(&'static str, &'static str),
    /// A page of the manual.
    Manual(manual::Page),
    Session,
    LimitedClients,
    KeyUsage(KeyAction),
    CacheExplain,
    Config,
    Apply,
    Rollback,
    ConfigHistory,
    Connections,
    KillConnections,
    Purge,
    Reload,
    Upgrade,
    Leave,
    Command(CommandKind),
}

impl Route {
    /// The endpoint at `path`. `method` only distinguishes adding a ban (POST) from listing bans,
    /// which share a path.
    pub(super) fn find(path: &str, method: &Method) -> Option<Route> {
        use CommandKind::{
            Add, Ban, Drain, Forget, MoveIp, Remove, Renew, SetWeight, Unban, Undrain,
        };
        let is_post = method == Method::POST;
        let kinds = [Ban, Unban, Drain, Undrain, Add, Remove, SetWeight, Forget, MoveIp, Renew];
        if let Some(kind) = kinds.into_iter().find(|kind| kind.path() == path)
            && (kind != Ban || is_post)
        {
            return Some(Route::Command(kind));
        }
        if let Some((content_type, text)) = assets::find(path) {
            return Some(Route::Asset(content_type, text));
        }
        if let Some(view) = View::from_path(path) {
            return Some(Route::View(view));
        }
        if let Some(page) = manual::Page::find(path) {
            return Some(Route::Manual(page));
        }
        Some(match path {
            "/" => Route::Index,
            "/livez" => Route::Live,
            "/readyz" => Route::Ready,
            "/metrics" => Route::Metrics,
            "/api/v1/peers" => Route::Peers,
            "/api/v1/events" => Route::Events,
            "/api/v1/events/stream" => Route::EventStream,
            "/api/v1/overview" => Route::Overview,
            "/api/v1/overview/stream" => Route::OverviewStream,
            "/api/v1/session" => Route::Session,
            "/api/v1/limits/clients" => Route::LimitedClients,
            key_usage::SHOW_PATH => Route::KeyUsage(KeyAction::Show),
            key_usage::RESET_PATH => Route::KeyUsage(KeyAction::Reset),
            "/api/v1/cache/explain" => Route::CacheExplain,
            "/api/v1/config" => Route::Config,
            shared_config::APPLY_PATH => Route::Apply,
            shared_config::ROLLBACK_PATH => Route::Rollback,
            shared_config::HISTORY_PATH => Route::ConfigHistory,
            connections::PATH => Route::Connections,
            connections::KILL_PATH => Route::KillConnections,
            purge::PATH => Route::Purge,
            "/api/v1/reload" => Route::Reload,
            upgrade::PATH => Route::Upgrade,
            "/api/v1/leave" => Route::Leave,
            _ => return None,
        })
    }

    /// Whether the route needs no token: the probes, and the static files that the sign-in page
    /// loads.
    pub(super) fn is_public(self) -> bool {
        matches!(self, Route::Live | Route::Ready | Route::Asset(..))
    }

    pub(super) fn is_mutating(self) -> bool {
        matches!(
            self,
            Route::Reload
                | Route::Upgrade
                | Route::Leave
                | Route::Command(_)
                | Route::KillConnections
                | Route::KeyUsage(KeyAction::Reset)
                | Route::Purge
                | Route::Apply
                | Route::Rollback
        )
    }

    /// The kind of change, for a route that must not overlap with the handover of an upgrade.
    pub(super) fn change_kind(self) -> Option<ChangeKind> {
        match self {
            Route::Upgrade => None,
            Route::Apply | Route::Rollback => Some(ChangeKind::SharedConfig),
            _ => self.is_mutating().then_some(ChangeKind::Command),
        }
    }

    /// Showing a key changes nothing, but uses POST to keep the key out of the URL.
    fn requires_post(self) -> bool {
        self.is_mutating() || self == Route::KeyUsage(KeyAction::Show)
    }

    /// Whether it is served under any host name, as scrapers and probes require.
    pub(super) fn accepts_any_host(self) -> bool {
        matches!(self, Route::Live | Route::Ready | Route::Metrics)
    }

    /// The value of the `Allow` header.
    pub(super) fn allowed_methods(self) -> &'static str {
        match self {
            Route::View(View::Bans) | Route::Command(CommandKind::Ban) => "GET, HEAD, POST",
            Route::Session => "POST, DELETE",
            _ if self.requires_post() => "POST",
            _ => "GET, HEAD",
        }
    }

    pub(super) fn accepts_method(self, method: &Method) -> bool {
        if self == Route::Session {
            method == Method::POST || method == Method::DELETE
        } else if self.requires_post() {
            method == Method::POST
        } else {
            method == Method::GET || method == Method::HEAD
        }
    }
}
