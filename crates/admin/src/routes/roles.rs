//! The routes that each token role grants.

use super::route::Route;
use crate::api::credentials::TokenRole;
use crate::operations::{OperationId, View};

/// The roles that may use a route, besides `admin`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Audience {
    /// Every role.
    Everyone,
    /// The roles `read`, `deploy` and `support`.
    Readers,
    /// The role `deploy`.
    Deploy,
    /// The role `support`.
    Support,
    /// The role `api-keys` for the store that the request names.
    KeyStore,
    /// No other role.
    Admin,
}

impl Audience {
    pub(super) fn of(route: Route) -> Audience {
        match route {
            Route::Operation(id) => Audience::of_operation(id),
            _ if route.is_public() => Audience::Everyone,
            _ => Audience::Readers,
        }
    }

    /// Whether `role` may send a request that names `store`.
    pub(super) fn includes(self, role: &TokenRole, store: Option<&str>) -> bool {
        match (self, role) {
            (Audience::Everyone, _)
            | (_, TokenRole::Admin)
            | (Audience::Readers, TokenRole::Read | TokenRole::Deploy | TokenRole::Support)
            | (Audience::Deploy, TokenRole::Deploy)
            | (Audience::Support, TokenRole::Support) => true,
            (Audience::KeyStore, TokenRole::ApiKeys(own)) => store == Some(own),
            _ => false,
        }
    }

    /// The error for a token whose `role` is not included.
    pub(super) fn rejection(self, role: &TokenRole) -> String {
        let presented = match role {
            TokenRole::Read => "the read-only token",
            TokenRole::Deploy => "a token with the role `deploy`",
            TokenRole::Support => "a token with the role `support`",
            TokenRole::ApiKeys(_) => "a token for the API keys of one store",
            TokenRole::Admin => "the admin token",
        };
        let required = match self {
            Audience::Everyone | Audience::Readers => "`read`, `deploy`, `support` or `admin`",
            Audience::Deploy => "`deploy` or `admin`",
            Audience::Support => "`support` or `admin`",
            Audience::KeyStore => "`api-keys` for the store in `?store=`, or `admin`",
            Audience::Admin => "`admin`",
        };
        format!("{presented} does not grant this request, which requires the role {required}")
    }

    /// Operations are listed by name, because some that change nothing still reveal the
    /// configuration or the contents of requests.
    fn of_operation(id: OperationId) -> Audience {
        use OperationId::*;
        match id {
            _ if View::of(id).is_some() => Audience::Readers,
            GetOverview | GetEvents | GetLimitedClients | GetSplits => Audience::Readers,
            SetSplit | CheckSplit | GetSplitStatus | CutSplit | DrainBackend | GetDrainStatus
            | UndrainBackend | AddBackend | RemoveBackend | SetBackendWeight => Audience::Deploy,
            ShowLimitKey | ResetLimitKey | Tail | Explain => Audience::Support,
            GetApiKeys | AddApiKey | SetApiKeys | RevokeApiKeys | RemoveApiUser | ImportApiKeys => {
                Audience::KeyStore
            }
            _ => Audience::Admin,
        }
    }
}

/// The paths of the POST operations that `role` does not grant. The dashboard hides their controls.
pub(super) fn denied_paths(role: &TokenRole) -> Vec<&'static str> {
    let operations = OperationId::ALL.iter().map(|(id, _)| *id);
    let posts = operations.filter(|id| !id.spec().method().is_safe());
    let denied = posts.filter(|id| !Audience::of_operation(*id).includes(role, None));
    denied.map(|id| id.spec().path).collect()
}
