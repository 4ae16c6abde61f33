//! Requests that change the shared configuration.

use std::time::Duration;

use hyper::{Method, StatusCode};
use tidegate_base::common::Host;

use super::{Client, ClientError};
use crate::api::shared_config::ApplyReport;
use crate::operations::ApplyConfig;

/// Just below the age at which the admin listener closes a connection.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(115);

impl Client {
    /// Sends an apply or a rollback to `path`, which includes the query, and waits for the result.
    /// Returns the raw JSON of the report and its parsed form, also if the change failed.
    ///
    /// # Errors
    /// The request failed, or was rejected before any peer saw it.
    pub async fn change_config(
        &self,
        path: &str,
        bundle: Option<&serde_json::Value>,
    ) -> Result<(String, ApplyReport), ClientError> {
        let is_loopback = match &self.target.endpoint.host {
            Host::Ip(ip) => ip.to_canonical().is_loopback(),
            Host::Name(name) => &**name == "localhost",
        };
        // A bundle can contain private keys, so it must not leave this host in plaintext.
        if !is_loopback && !self.target.tls {
            return Err(ClientError::Plaintext(self.target.clone()));
        }
        // An empty apply is a 400 if the client is authorized. Checking that first avoids an upload
        // that the node would cut short, which could hide its error response.
        let (status, body) = self.send(Method::POST, ApplyConfig::PATH, None).await?;
        self.expect_status(StatusCode::BAD_REQUEST, status, &body)?;

        let client = self.clone().with_timeout(CHANGE_TIMEOUT);
        let (status, body) =
            client.send(Method::POST, path, bundle).await.map_err(|error| match error {
                // The request may have reached the node, so the change may still take effect.
                ClientError::TimedOut(target, _) | ClientError::NotTidegate(target, _) => {
                    ClientError::OutcomeUnknown(target)
                }
                other => other,
            })?;
        // A failed change returns its report with status 409, so parse before checking the status.
        match serde_json::from_str(&body) {
            Ok(report) => Ok((body, report)),
            Err(error) => {
                self.expect_status(StatusCode::OK, status, &body)?;
                Err(ClientError::NotTidegate(self.target.clone(), error.to_string()))
            }
        }
    }
}
