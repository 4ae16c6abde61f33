//! Asks the operator's endpoint whether a name may have a certificate, as Caddy does.

use std::future::ready;
use std::time::Duration;

use http::header::{CONNECTION, HOST, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::Full;
use tidegate_http::client::{self, Connector};
use tidegate_net::Resolver;
use tidegate_net::tls::{OriginatePlan, Originator, Trust};

use crate::plan::AskUrl;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_HEADER_BYTES: usize = 64 << 10;

/// A client for one `ask` URL.
pub struct AskClient {
    url: AskUrl,
    tls: Option<Originator>,
}

impl AskClient {
    /// Creates a client that verifies an HTTPS endpoint with the system trust store.
    pub fn new(url: &AskUrl) -> AskClient {
        let plan = OriginatePlan { trust: Trust::System, server_name: None, certificate: None };
        AskClient {
            url: url.clone(),
            tls: url.is_https.then(|| Originator::new(&plan, &url.server)),
        }
    }

    /// Returns whether the endpoint approves the host name `name`.
    ///
    /// # Errors
    /// The endpoint made no decision. The message omits the URL, which may contain a secret.
    pub async fn approves(&self, name: &str, resolver: &Resolver) -> Result<bool, String> {
        match tokio::time::timeout(TIMEOUT, Box::pin(self.status(name, resolver))).await {
            Ok(status) => decision(status?),
            Err(_) => Err(format!("no response within {} s", TIMEOUT.as_secs())),
        }
    }

    async fn status(&self, name: &str, resolver: &Resolver) -> Result<StatusCode, String> {
        let request = Request::get(with_domain(&self.url.target, name))
            .header(HOST, &self.url.host)
            .header(USER_AGENT, client::AGENT)
            .header(CONNECTION, "close")
            .body(Full::default())
            .map_err(|error| error.to_string())?;
        let connector = Connector::new(&self.url.server, self.tls.as_ref());
        let stream = connector.connect(resolver).await.map_err(|error| error.to_string())?;
        client::exchange(stream, Some(MAX_HEADER_BYTES), request, |response| {
            ready(response.status())
        })
        .await
        .map_err(|error| error.to_string())
    }
}

/// Interprets the endpoint's status: 2xx approves the name, and 4xx denies it. A denial ends the
/// name's renewals, so 408, 429 and all other statuses are errors rather than denials.
fn decision(status: StatusCode) -> Result<bool, String> {
    match status.as_u16() {
        200..=299 => Ok(true),
        code @ 400..=499 if code != 408 && code != 429 => Ok(false),
        _ => Err(format!("the endpoint returned {status}")),
    }
}

/// Sets the `domain` parameter, and keeps the others. A host name needs no escaping.
fn with_domain(target: &str, name: &str) -> String {
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let mut result = format!("{path}?");
    for parameter in query.split('&') {
        if !parameter.is_empty() && parameter.split('=').next() != Some("domain") {
            result.extend([parameter, "&"]);
        }
    }
    result + "domain=" + name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_is_replaced_and_other_parameters_are_kept() {
        assert_eq!(with_domain("/ok", "a.test"), "/ok?domain=a.test");
        assert_eq!(with_domain("/?domain=&key=1", "a.test"), "/?key=1&domain=a.test");
    }

    #[test]
    fn only_client_errors_deny_a_name() {
        let decide = |code| decision(StatusCode::from_u16(code).unwrap()).ok();
        assert_eq!([200, 204].map(decide), [Some(true); 2]);
        assert_eq!([400, 403, 404].map(decide), [Some(false); 3]);
        assert_eq!([302, 408, 429, 503].map(decide), [None; 4]);
    }
}
