//! Tests of the protocol and the formats, and their fixtures.

mod cookies;
mod protocol;
mod sessions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Map, Value};
use tidegate_net::tls::{OriginatePlan, Trust};

use crate::jwt_keys::{KeyLocation, RemotePlan};
use crate::plan::oidc_plan::{ClientPlan, OidcPlan};

const ISSUER: &str = "https://id.test";

fn plan() -> OidcPlan {
    let keys = RemotePlan {
        location: KeyLocation::Discovery(ISSUER.to_owned()),
        tls: Arc::new(OriginatePlan { trust: Trust::System, server_name: None, certificate: None }),
        allows_http: false,
        refresh: Duration::from_secs(300),
        max_stale: Duration::from_secs(300),
    };
    OidcPlan {
        client: ClientPlan {
            issuer: ISSUER.to_owned(),
            client_id: "tools".to_owned(),
            secret: None,
            keys: Arc::new(keys),
            scopes: Vec::new(),
            parameters: BTreeMap::new(),
            trusts_email: false,
        },
        allows_all: true,
        email_domains: Vec::new(),
        claim_headers: Vec::new(),
        user_prefix: None,
        states_user_prefix: false,
        session_lifetime: Duration::from_secs(10_000),
        recheck: Duration::from_secs(1000),
        outage_grace: Duration::from_secs(100),
        used_claims: Arc::default(),
    }
}

fn object(value: Value) -> Map<String, Value> {
    serde_json::from_value(value).unwrap()
}
