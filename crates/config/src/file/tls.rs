//! The `tls:` and `backend_tls:` sections.

use tidegate_net::tls::CipherSuites;
use tidegate_proxy::plan::ListenRange;

use super::*;
use crate::scalars::BackendName;
use crate::scalars::max_stale::MaxStale;
use crate::schema::parsers::{
    application_protocol, cipher_suite, listen_range, sni_pattern, tls_name, tls_version,
};

section! {
    struct Tls {
        enabled: bool = true => optional(Bool);
        mode: Mode = Mode::Terminate => optional(Mode::KIND);
        cert: Option<PathBuf> => optional(PATH);
        key: Option<PathBuf> => optional(PATH);
        ocsp: Option<PathBuf> => optional(PATH);
        certificates: Items<Certificate> => optional(List(&Section(Certificate::KEYS)));
        acme: Option<Acme> => optional(Section(Acme::KEYS));
        plaintext: Option<Plaintext> => optional(Section(Plaintext::KEYS));
        strict_sni: bool => guard(Bool, "unknown server names get the default certificate");
        client_ca: Option<PathBuf> => guard(PATH, NO_CLIENT_AUTH);
        client_auth: Option<ClientAuth>
            => guard_unless(ClientAuth::KIND, ("client_ca", None), NO_CLIENT_AUTH);
        client_crl: Option<PathBuf> => guard(PATH, "revoked certificates are accepted");
        client_crl_max_stale: Scalar<MaxStale> = Scalar(MaxStale::DEFAULT)
            => optional(Text(any::<MaxStale>));
        forward_client_cert: bool => optional(Bool);
        min_version: Option<MinVersion> => guard(Text(tls_version), "TLS 1.2 is allowed");
        cipher_suites: Option<Items<String>>
            => guard(Kind::NonEmptyList(&Text(cipher_suite)), "all cipher suites are allowed");
        alpn: Items<String> => optional(List(&Text(application_protocol)));
        handshake_timeout: Scalar<Duration> = seconds(5) => optional(TIMEOUT);
        routes: Items<TlsRoute> => optional(List(&Section(TlsRoute::KEYS)));
    }
}

impl Tls {
    pub(crate) fn selected_suites(&self) -> CipherSuites {
        CipherSuites::from_names(self.cipher_suites.iter().flatten().flatten().map(String::as_str))
    }
}

const NO_CLIENT_AUTH: &str = "client certificates are not requested";

keywords! { enum Mode { Terminate = "terminate", Passthrough = "passthrough" } }
keywords! { enum ClientAuth { Required = "required", Optional = "optional" } }

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) enum MinVersion {
    #[serde(rename = "1.2")]
    Tls12,
    #[serde(rename = "1.3")]
    Tls13,
}

section! {
    struct Plaintext {
        listen: Items<Scalar<ListenRange>> => required(OneOrMore(&Text(listen_range::<80>)));
        action: PlaintextMode = PlaintextMode::Redirect => optional(PlaintextMode::KIND);
        https_port: Option<u16> => optional(PORT);
    }
}

keywords! { enum PlaintextMode { Redirect = "redirect", Serve = "serve" } }

section! {
    struct Certificate {
        server_name: Option<ServerName> => optional(Text(sni_pattern));
        cert: Option<PathBuf> => required(PATH);
        key: Option<PathBuf> => optional(PATH);
        ocsp: Option<PathBuf> => optional(PATH);
    }
}

section! {
    struct TlsRoute {
        server_name: Option<ServerName>
            => guard(Text(sni_pattern), "the route matches any server name");
        alpn: Items<String>
            => guard(List(&Text(application_protocol)), "the route matches any protocol");
        not_tls: bool => optional(Bool);
        backends: Items<Scalar<BackendName>>
            => required_unless(Kind::NonEmptyList(&Text(any::<BackendName>)), &["upstream"]);
        upstream: Option<String> => optional(IDENTIFIER);
    }
}

section! {
    struct BackendTls {
        enabled: bool = true => optional(Bool);
        ca: Option<PathBuf> => guard(PATH, ANY_CA);
        pinned_cert: Option<PathBuf> => guard(PATH, ANY_CA);
        server_name: Option<ServerName> => optional(Text(tls_name));
        cert: Option<PathBuf> => optional(PATH);
        key: Option<PathBuf> => optional(PATH);
        insecure_skip_verify: bool => optional(Bool);
    }
}

pub(super) const ANY_CA: &str = "every system CA is trusted";

impl BackendTls {
    /// A disabled section, whose other keys are ignored.
    pub(crate) fn disabled() -> Self {
        BackendTls { enabled: false, ..BackendTls::default() }
    }
}

/// A server's name, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct ServerName(pub(crate) String);

impl From<String> for ServerName {
    fn from(name: String) -> Self {
        ServerName(name.to_ascii_lowercase())
    }
}

impl From<ServerName> for String {
    fn from(name: ServerName) -> Self {
        name.0
    }
}
