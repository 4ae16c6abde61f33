//! Why a connection ended, in words that name the remedy.

use std::io;

use rustls::{AlertDescription, CertificateError, Error};

use super::{ANSWER_TIMEOUT, CONNECT_TIMEOUT, ClientOptions};
use crate::net::tls::Trust;

/// Why a connection ended.
#[derive(Debug)]
pub(super) enum Disconnect {
    /// There was none.
    Connect(io::Error),
    /// There was none in time.
    NoConnection,
    /// The handshake failed.
    Tls(io::Error),
    /// Nothing came any more.
    NoAnswer,
    /// The server ended it.
    Closed,
    /// It broke: the server's alert may be in it.
    Broken(io::Error),
}

impl From<io::Error> for Disconnect {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            // TLS without its own end, as it is when a node closes without ceremony.
            io::ErrorKind::UnexpectedEof => Disconnect::Closed,
            _ => Disconnect::Broken(error),
        }
    }
}

impl Disconnect {
    /// The text to print; `came_to_nothing`: the connection has brought no answer.
    pub(super) fn describe(&self, options: &ClientOptions, came_to_nothing: bool) -> String {
        let to = &options.connect;
        match self {
            Disconnect::Connect(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                format!("connection to {to} refused; check that the node is running and the port \
                     is correct")
            }
            Disconnect::Connect(error) => format!("cannot connect to {to}: {error}"),
            Disconnect::NoConnection => {
                format!("connection to {to} timed out after {} s", CONNECT_TIMEOUT.as_secs())
            }
            Disconnect::NoAnswer => format!("no reply within {} s", ANSWER_TIMEOUT.as_secs()),
            Disconnect::Tls(error) | Disconnect::Broken(error) => {
                if error.kind() == io::ErrorKind::UnexpectedEof {
                    return describe_unanswered(options, "closed");
                }
                let inner = error.get_ref().and_then(|error| error.downcast_ref::<Error>());
                match inner {
                    Some(error) => describe_tls(error, options),
                    None if came_to_nothing => describe_unanswered(options, &error.to_string()),
                    None => format!("connection error: {error}"),
                }
            }
            Disconnect::Closed if came_to_nothing => describe_unanswered(options, "closed"),
            Disconnect::Closed => "the server closed the connection".to_owned(),
        }
    }
}

fn describe_unanswered(options: &ClientOptions, how: &str) -> String {
    let guess = match options.tls {
        Some(_) => "the client may be unauthorized or over a limit, or no backend is available; see \
             the node's log",
        None => "the client may be over a limit, no backend is available, or the server requires \
             TLS (omit `--plain`)",
    };
    format!("rejected without a reply ({how}): {guess}")
}

fn describe_tls(error: &Error, options: &ClientOptions) -> String {
    match error {
        Error::AlertReceived(alert) => describe_alert(*alert, options),
        Error::InvalidCertificate(error) => describe_certificate(error, options),
        Error::InvalidMessage(_) => "the server does not use TLS on this port; try `--plain`".to_owned(),
        error => format!("TLS failed: {error}"),
    }
}

fn describe_alert(alert: AlertDescription, options: &ClientOptions) -> String {
    use AlertDescription as Alert;
    let ours = |why: &str| format!("the server rejected the client certificate: {why}");
    match alert {
        Alert::CertificateRevoked => ours("revoked"),
        Alert::CertificateExpired => ours("expired or not yet valid"),
        Alert::UnknownCA => ours("issued by a CA that the server does not trust"),
        // What is signed by a namesake of the right authority.
        Alert::BadCertificate | Alert::DecryptError => ours("invalid signature"),
        Alert::UnsupportedCertificate => ours("not valid for client authentication"),
        Alert::CertificateUnknown => ours("no reason given"),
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
    let theirs = |why: &str| format!("cannot verify the server certificate: {why}");
    match error {
        Bad::UnknownIssuer | Bad::BadSignature => {
            let file = match options.tls.as_ref().map(|tls| &tls.trust) {
                Some(Trust::Roots(roots)) => roots.file.display().to_string(),
                _ => "a trusted CA".to_owned(),
            };
            theirs(&format!("not signed by {file}; specify its CA with `--ca`"))
        }
        Bad::NotValidForName | Bad::NotValidForNameContext { .. } => {
            theirs(&format!("not valid for `{name}`; select one of its names with `--server-name`"))
        }
        Bad::Expired | Bad::ExpiredContext { .. } => theirs("expired"),
        Bad::NotValidYet | Bad::NotValidYetContext { .. } => theirs("not yet valid"),
        error => theirs(&error.to_string()),
    }
}

fn server_name(options: &ClientOptions) -> String {
    let named = options.tls.as_ref().and_then(|tls| tls.server_name.clone());
    named.unwrap_or_else(|| match &options.connect.host {
        crate::base::Host::Ip(ip) => ip.to_string(),
        crate::base::Host::Name(name) => name.to_string(),
    })
}
