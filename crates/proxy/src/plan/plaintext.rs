//! The plain HTTP listeners of an HTTPS rule.

use std::net::SocketAddr;

use tidegate_http::template::{Template, TemplateError};

use super::listen_range::ListenRange;

/// The `tls.plaintext` section of an HTTP rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlaintextPlan {
    /// The listen addresses, as they were written.
    pub listen: Vec<ListenRange>,
    /// How the requests on these addresses are handled.
    pub action: PlaintextAction,
}

/// How a rule handles a plaintext request that is not an ACME validation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PlaintextAction {
    /// Redirects the request to this URL, without selecting a route.
    Redirect(Template),
    /// Routes the request like an HTTPS request.
    Serve,
}

impl PlaintextPlan {
    /// The listen addresses, with one entry for each port of a range.
    pub fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.listen.iter().flat_map(|range| range.addresses())
    }

    /// Whether `listener` is one of the listen addresses.
    pub fn contains(&self, listener: SocketAddr) -> bool {
        self.listen.iter().any(|range| range.address(listener.port()) == Some(listener))
    }
}

impl PlaintextAction {
    /// A redirect that keeps the host, the path and the query, and leads to HTTPS on `port`.
    ///
    /// # Errors
    /// The template parser rejects the URL, which no port causes.
    pub fn redirect_to_port(port: u16) -> Result<Self, TemplateError> {
        let port = if port == 443 { String::new() } else { format!(":{port}") };
        let url = format!("https://{{host}}{port}{{path}}{{query}}");
        Template::parse_redirect(&url).map(PlaintextAction::Redirect)
    }
}
