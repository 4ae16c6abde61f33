//! The operations that each token role grants, and the requests that need TLS.

use futures_util::FutureExt as _;
use hyper::Request;

use super::*;

const ROLES: [&str; 5] = ["read", "deploy", "support", "api-keys", "admin"];

/// The roles besides `admin`, and the operations that exactly these roles grant.
const GRANTS: [(&[&str], &str); 5] = [
    (
        &["read", "deploy", "support"],
        "GetStatus GetMembers GetRules GetBackends GetLimits GetBans GetFloatingIps \
         GetCertificates GetOverview GetEvents GetLimitedClients GetSplits",
    ),
    (
        &["deploy"],
        "SetSplit DrainBackend GetDrainStatus UndrainBackend AddBackend RemoveBackend \
         SetBackendWeight CheckSplit GetSplitStatus CutSplit",
    ),
    (&["support"], "ShowLimitKey ResetLimitKey Tail Explain"),
    (&["api-keys"], "GetApiKeys AddApiKey SetApiKeys RevokeApiKeys RemoveApiUser ImportApiKeys"),
    (
        &[],
        "TestPeers GetTokens CreateToken RevokeToken ExplainCache PurgeCache GetConnections \
         KillConnections GetConfig ApplyConfig RollBackConfig GetConfigHistory GetConfigDiff \
         Reload Upgrade Leave SetMaintenance TestWebhooks RotateKeys MoveFloatingIp Ban Unban \
         CreateInvitation CreateBackup ForgetNode ShowCertificate OrderCertificates \
         RenewCertificate DeleteCertificate",
    ),
];

#[test]
fn every_operation_is_granted_to_exactly_its_roles() {
    for (id, _) in OperationId::ALL {
        let name = format!("{id:?}");
        let row = GRANTS.iter().find(|(_, names)| names.split(' ').any(|listed| listed == name));
        let (granted, _) = row.unwrap_or_else(|| panic!("add {name} to `GRANTS`"));
        let line = format!("{} {}?store=shop", id.spec().method(), id.spec().path);
        for role in ROLES {
            let (status, error) = send(role, &line, "t", true);
            let is_granted = role == "admin" || granted.contains(&role);
            assert_eq!(status, if is_granted { 200 } else { 403 }, "{role} {name}: {error}");
            if let Some((_, required)) = error.split_once("requires the role") {
                let named =
                    ROLES.into_iter().filter(|role| required.contains(&format!("`{role}`")));
                assert!(named.eq(granted.iter().copied().chain(["admin"])), "{name}: {error}");
            } else {
                assert!(is_granted, "{role} {name}: {error}");
            }
        }
    }
}

#[test]
fn every_role_that_reads_the_status_can_use_the_dashboard_and_the_metrics() {
    let streams = ["GET /api/v1/events/stream", "GET /api/v1/overview/stream"];
    for line in ["GET /", "GET /metrics", "POST /api/v1/session"].into_iter().chain(streams) {
        assert_eq!(ROLES.map(|role| send(role, line, "t", true).0), [200, 200, 200, 403, 200]);
    }
    assert_eq!(send("api-keys", "GET /api/v1/api-keys?store=other", "t", true).0, 403);
}

#[test]
fn only_a_scrape_with_a_read_only_token_needs_no_tls() {
    let statuses = |line, token| ROLES.map(|role| send(role, line, token, false).0);
    assert_eq!(statuses("GET /metrics", "t"), [200, 403, 403, 403, 403]);
    assert_eq!(statuses("GET /metrics", "wrong"), [401; 5]);
    assert_eq!(statuses("GET /metrics", ""), [403; 5]);
    for line in ["GET /", "GET /api/v1/status", "POST /api/v1/session", "POST /api/v1/splits"] {
        assert_eq!(statuses(line, "t"), [403; 5], "{line}");
    }
}

/// Authorizes a request from another host to a listener with a certificate, whose token `t` has
/// `role`. Returns the status and the error.
fn send(role: &str, line: &str, token: &str, is_tls: bool) -> (u16, String) {
    let store = (role == "api-keys").then(|| "shop".to_owned());
    let stored =
        tidegate_credentials::Token { name: "t".into(), role: role.into(), store, created_ms: 0 };
    let mut guard = Guard::new("t");
    guard.role = TokenRole::of(&stored).unwrap();
    let (method, path) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(path).header("host", "lb1");
    if !token.is_empty() {
        request = request.header(AUTHORIZATION, format!("Bearer {token}"));
    }
    let conn = ConnectionInfo {
        local_addr: ([10, 0, 0, 1], 9900).into(),
        peer_ip: [10, 0, 0, 2].into(),
        is_tls,
        listener_has_tls: true,
    };
    let Err(response) = authorize(&request.body(()).unwrap().into_parts().0, conn, &guard) else {
        return (200, String::new());
    };
    let status = response.status().as_u16();
    let body = response.into_body().collect().now_or_never().unwrap().unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}
