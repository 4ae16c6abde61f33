//! Finds the key set of an issuer (OpenID Connect Discovery 1.0, section 4).

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tidegate_base::common::text::printable;
use tidegate_config::Url;
use tidegate_net::Resolver;
use tidegate_proxy::jwt_keys::RemoteKeys;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::download::{Downloader, resolve_reference};

const LOG_TARGET: &str = "tidegate::node::jwt_keys::discovery";

/// Maximum time by which a lookup delays a fetch from a known URL.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The latest `jwks_uri` of an issuer.
#[derive(Default)]
pub(super) struct Discovery {
    url: Option<Url>,
    /// At most one lookup, which is aborted on drop.
    lookup: JoinSet<Result<Url, String>>,
}

impl Discovery {
    /// Runs `lookup`, unless an earlier one is in flight, and returns the URL of the key set. If the
    /// lookup fails or is slow, the previous URL stays in use, so that key rotation continues.
    pub(super) async fn jwks_url(
        &mut self,
        lookup: impl Future<Output = Result<Url, String>> + Send + 'static,
    ) -> Result<Url, String> {
        // Without a previous URL, there is no choice but to wait for the lookup.
        let Some(url) = &mut self.url else { return Ok(self.url.insert(lookup.await?).clone()) };
        // A slow lookup from an earlier call may have finished in the meantime.
        if let Some(Ok(Ok(found))) = self.lookup.try_join_next() {
            *url = found;
        }
        if self.lookup.is_empty() {
            self.lookup.spawn(lookup);
            if let Ok(Some(Ok(Ok(found)))) = timeout(MAX_WAIT, self.lookup.join_next()).await {
                *url = found;
            }
        }
        Ok(url.clone())
    }
}

/// Reads `jwks_uri` from the issuer's discovery document, and records a failure in `source`.
pub(super) async fn look_up(
    issuer: String,
    source: Arc<RemoteKeys>,
    resolver: Resolver,
) -> Result<Url, String> {
    let base = issuer.trim_end_matches('/');
    let url: Url = format!("{base}/.well-known/openid-configuration").parse()?;
    let downloader =
        Downloader { resolver: &resolver, plan: source.plan(), host: &url.endpoint.host };
    let found = downloader.get(&url).await.and_then(|text| parse(&text, &issuer, &url));
    let found = found.map_err(|error| format!("OIDC discovery: {error}"));
    let error = found.as_ref().err().cloned();
    if error.is_some() && error != source.discovery_error() {
        tracing::warn!(target: LOG_TARGET, source = source.plan().location.label(), error, "cannot locate JWT keys");
    }
    source.finish_discovery(error);
    found
}

/// Returns the `jwks_uri` of the discovery document that was fetched from `url`. The document must
/// name exactly the configured `issuer`.
fn parse(text: &str, issuer: &str, url: &Url) -> Result<Url, String> {
    let document: Value =
        serde_json::from_str(text).map_err(|error| format!("invalid JSON: {error}"))?;
    let field = |name: &str| document[name].as_str().ok_or_else(|| format!("`{name}` is missing"));
    let declared = field("issuer")?;
    if declared != issuer {
        let declared = printable(declared, 200);
        return Err(format!("the document is for `{declared}`; `issuer` must match it exactly"));
    }
    resolve_reference(url, field("jwks_uri")?).map_err(|error| format!("`jwks_uri` {error}"))
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[test]
    fn document_must_name_the_issuer_exactly() {
        let text = r#"{"issuer": "https://a.test/", "jwks_uri": "https://b.test/keys"}"#;
        let url = "https://a.test/".parse().unwrap();
        assert_eq!(parse(text, "https://a.test/", &url), "https://b.test/keys".parse());
        assert!(parse(text, "https://a.test", &url).unwrap_err().contains("`https://a.test/`"));
        assert_eq!(parse("[]", "https://a.test/", &url).unwrap_err(), "`issuer` is missing");
    }

    #[tokio::test(start_paused = true)]
    async fn moved_url_is_followed_and_persists_while_lookups_fail_or_hang() {
        let [old, new] = ["https://a.test/1", "https://a.test/2"].map(str::parse::<Url>);
        let mut discovery = Discovery::default();
        assert_eq!(discovery.jwks_url(ready(old.clone())).await, old);
        assert_eq!(discovery.jwks_url(ready(new.clone())).await, new);
        assert_eq!(discovery.jwks_url(ready(Err("404".to_owned()))).await, new);
        let start = tokio::time::Instant::now();
        for _ in 0..3 {
            assert_eq!(discovery.jwks_url(pending()).await, new);
        }
        assert!(start.elapsed() < 2 * MAX_WAIT);
    }
}
