//! Explains why a connection ended, and how to fix the cause.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};
use tidegate_net::tls::Trust;

use super::{CONNECT_TIMEOUT, ClientOptions, REPLY_TIMEOUT};

/// Why a connection ended.
#[derive(Debug)]
pub(super) enum Disconnect {
    /// Connecting failed.
    Connect(io::Error),
    /// Connecting timed out.
    ConnectTimeout,
    /// The handshake failed.
    Tls(io::Error),
    /// The reply timed out.
    ReplyTimeout,
    /// The server closed the connection.
    Closed,
    /// An I/O error occurred, possibly wrapping a TLS alert from the server.
    Io(io::Error),
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // A node may close without sending close_notify.
            io::ErrorKind::UnexpectedEof => Disconnect::Closed,
            _ => Disconnect::Io(error),
        }
    }
}

impl Disconnect {
    /// Returns the text to print. `no_reply` is true if the connection never delivered a reply.
    pub(super) fn describe(&self, options: &ClientOptions, no_reply: bool) -> String {
        let target = &options.target;
        match self {
            Disconnect::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                format!(
                    "connection to {target} refused; check that the node is running and the port \
                     is correct"
                )
            }
            Disconnect::Connect(error) => format!("cannot connect to {target}: {error}"),
            Disconnect::ConnectTimeout => {
                format!("connection to {target} timed out after {} s", CONNECT_TIMEOUT.as_secs())
            }
            Disconnect::ReplyTimeout => format!("no reply within {} s", REPLY_TIMEOUT.as_secs()),
            Disconnect::Tls(error) | Disconnect::Io(error) => {
                if error.kind() == io::ErrorKind::UnexpectedEof {
                    return describe_rejection(options, "closed");
                }
                let inner = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
                match inner {
                    Some(error) => describe_tls(error, options),
                    None if no_reply => describe_rejection(options, &error.to_string()),
                    None => format!("connection error: {error}"),
                }
            }
            Disconnect::Closed if no_reply => describe_rejection(options, "closed"),
            Disconnect::Closed => "the server closed the connection".to_owned(),
        }
    }
}

/// Explains a connection that ended before any reply, and lists the likely causes.
fn describe_rejection(options: &ClientOptions, cause: &str) -> String {
    let likely_causes = match options.tls {
        Some(_) => {
            "the client may be unauthorized or over a limit, or no backend is available; see \
             the node's log"
        }
        None => {
            "the client may be over a limit, no backend is available, or the server requires \
             TLS (omit `--plain`)"
        }
    };
    format!("rejected without a reply ({cause}): {likely_causes}")
}

fn describe_tls(error: &Error, options: &ClientOptions) -> String {
    match error {
        Error::AlertReceived(alert) => describe_alert(*alert, options),
        Error::InvalidCertificate(error) => describe_certificate(error, options),
        Error::InvalidMessage(_) => {
            "the server does not use TLS on this port; try `--plain`".to_owned()
        }
        error => format!("TLS failed: {error}"),
    }
}

fn describe_alert(alert: AlertDescription, options: &ClientOptions) -> String {
    use AlertDescription as Alert;
    let client_certificate_error =
        |reason: &str| format!("the server rejected the client certificate: {reason}");
    match alert {
        Alert::CertificateRevoked => client_certificate_error("revoked"),
        Alert::CertificateExpired => client_certificate_error("expired or not yet valid"),
        Alert::UnknownCA => {
            client_certificate_error("issued by a CA that the server does not trust")
        }
        // The issuer has the trusted CA's name but a different key.
        Alert::BadCertificate | Alert::DecryptError => {
            client_certificate_error("invalid signature")
        }
        Alert::UnsupportedCertificate => {
            client_certificate_error("not valid for client authentication")
        }
        Alert::CertificateUnknown => client_certificate_error("no reason given"),
        Alert::CertificateRequired => {
            "the server requires a client certificate; select one with `--id`".to_owned()
        }
        Alert::UnrecognisedName => format!(
            "the server does not recognize the name `{}`; choose another with `--server-name`",
            server_name(options)
        ),
        Alert::HandshakeFailure
            if options.tls.as_ref().is_some_and(|tls| tls.certificate.is_none()) =>
        {
            "the server aborted the handshake and may require a client certificate; select \
             one with `--id`"
                .to_owned()
        }
        alert => format!("the server aborted the TLS session: {}", Error::AlertReceived(alert)),
    }
}

fn describe_certificate(error: &CertificateError, options: &ClientOptions) -> String {
    use CertificateError as Bad;
    let name = server_name(options);
    let server_certificate_error =
        |reason: &str| format!("cannot verify the server certificate: {reason}");
    match error {
        Bad::UnknownIssuer | Bad::BadSignature => {
            let file = match options.tls.as_ref().map(|tls| &tls.trust) {
                Some(Trust::Roots(roots)) => roots.file.display().to_string(),
                _ => "a trusted CA".to_owned(),
            };
            server_certificate_error(&format!("not signed by {file}; specify its CA with `--ca`"))
        }
        Bad::NotValidForName | Bad::NotValidForNameContext { .. } => server_certificate_error(
            &format!("not valid for `{name}`; select one of its names with `--server-name`"),
        ),
        Bad::Expired | Bad::ExpiredContext { .. } => server_certificate_error("expired"),
        Bad::NotValidYet | Bad::NotValidYetContext { .. } => {
            server_certificate_error("not yet valid")
        }
        error => server_certificate_error(&error.to_string()),
    }
}

fn server_name(options: &ClientOptions) -> String {
    let configured_name = options.tls.as_ref().and_then(|tls| tls.server_name.clone());
    configured_name.unwrap_or_else(|| match &options.target.host {
        tidegate_base::common::Host::Ip(ip) => ip.to_string(),
        tidegate_base::common::Host::Name(name) => name.to_string(),
    })
}
