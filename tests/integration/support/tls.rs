//! Test certificates, and TLS clients and backends that do not use tidegate's TLS code.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, SerialNumber,
    SignatureAlgorithm, SigningKey as _, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use tempfile::TempDir;
use tidegate_net::tls::{
    Certificate, CertificateFiles, ClientsPlan, OriginatePlan, RevocationLists, Roots, ServedPlan,
    TerminatePlan, TlsMode, TlsPlan, TlsVersion, Trust,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::backend::Backend;

pub(crate) static TLS12: &[&SupportedProtocolVersion] = &[&rustls::version::TLS12];
pub(crate) static TLS13: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

static NEXT_CA_ID: AtomicU8 = AtomicU8::new(1);

/// A CA and the directory that contains its files.
pub(crate) struct TestCa {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
    /// The chain to the root, if this is an intermediate CA.
    intermediates: Vec<CertificateDer<'static>>,
    serial: AtomicU8,
}

/// A certificate, its key and their file paths.
pub(crate) struct TestCert {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) serial: SerialNumber,
    pub(crate) files: CertificateFiles,
}

impl TestCa {
    pub(crate) fn new() -> TestCa {
        // Names must be unique, or one CA would be mistaken for another with a bad signature.
        TestCa::with_name(&format!("authority {}", NEXT_CA_ID.fetch_add(1, Relaxed)))
    }

    /// Creates a CA with this name. Reusing a name simulates a CA that has renewed its key.
    pub(crate) fn with_name(name: &str) -> TestCa {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key).unwrap();
        std::fs::write(dir.path().join("ca.crt"), cert.pem()).unwrap();
        let (root, intermediates) = (cert.der().clone(), Vec::new());
        TestCa {
            dir,
            issuer: Issuer::new(params, key),
            root,
            intermediates,
            serial: AtomicU8::new(1),
        }
    }

    /// Creates an intermediate CA signed by this one. Also returns its certificate, which is part
    /// of every chain that it issues.
    pub(crate) fn intermediate(&self) -> (TestCa, TestCert) {
        self.intermediate_with_name(&format!("intermediate {}", NEXT_CA_ID.fetch_add(1, Relaxed)))
    }

    /// Like [`TestCa::intermediate`], with this name.
    pub(crate) fn intermediate_with_name(&self, name: &str) -> (TestCa, TestCert) {
        let mut ca_params = CertificateParams::default();
        let ca_cert = self.issue_with(&[], |params| {
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            ca_params = params.clone();
        });
        let dir = tempfile::tempdir().unwrap();
        std::fs::copy(self.cert_file(), dir.path().join("ca.crt")).unwrap();
        let key = KeyPair::try_from(&ca_cert.key).unwrap();
        let issuer = Issuer::new(ca_params, key);
        let (root, intermediates) = (self.root.clone(), ca_cert.chain.clone());
        (TestCa { dir, issuer, root, intermediates, serial: AtomicU8::new(1) }, ca_cert)
    }

    /// Issues a certificate with these DNS names. The first name is also the common name.
    pub(crate) fn issue(&self, names: &[&str]) -> TestCert {
        self.issue_with(names, |_| {})
    }

    /// Like [`TestCa::issue`], but `customize` edits the parameters before signing.
    pub(crate) fn issue_with(
        &self,
        names: &[&str],
        customize: impl FnOnce(&mut CertificateParams),
    ) -> TestCert {
        self.issue_with_algorithm(&rcgen::PKCS_ECDSA_P256_SHA256, names, customize)
    }

    /// Like [`TestCa::issue_with`], with the given key type.
    pub(crate) fn issue_with_algorithm(
        &self,
        algorithm: &'static SignatureAlgorithm,
        names: &[&str],
        customize: impl FnOnce(&mut CertificateParams),
    ) -> TestCert {
        let number = self.serial.fetch_add(1, Relaxed);
        let key = KeyPair::generate_for(algorithm).unwrap();
        let mut params = CertificateParams::default();
        for name in names {
            params.subject_alt_names.push(SanType::DnsName((*name).try_into().unwrap()));
        }
        params.distinguished_name = rcgen::DistinguishedName::new();
        if let Some(first) = names.first() {
            params.distinguished_name.push(DnType::CommonName, *first);
        }
        let serial = SerialNumber::from_slice(&[number]);
        params.serial_number = Some(serial.clone());
        customize(&mut params);
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        let path_for = |extension: &str| self.dir.path().join(format!("{number}.{extension}"));
        let files = CertificateFiles { cert: path_for("crt"), key: path_for("key"), ocsp: None };
        std::fs::write(&files.cert, cert.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        let chain = [cert.der().clone()].into_iter().chain(self.intermediates.clone()).collect();
        TestCert {
            chain,
            key: PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            serial,
            files,
        }
    }

    pub(crate) fn cert_file(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    pub(crate) fn roots(&self) -> Arc<Roots> {
        Arc::new(Roots::read(self.cert_file()).unwrap())
    }

    /// Returns a trust store with this CA and `other`, read from one file.
    pub(crate) fn roots_with(&self, other: &TestCa) -> Arc<Roots> {
        let pems = [self, other].map(|ca| std::fs::read_to_string(ca.cert_file()).unwrap());
        let file = self.dir.path().join("both.crt");
        std::fs::write(&file, pems.concat()).unwrap();
        Arc::new(Roots::read(file).unwrap())
    }

    pub(crate) fn root_store(&self) -> Arc<RootCertStore> {
        let mut root_store = RootCertStore::empty();
        root_store.add(self.root.clone()).unwrap();
        Arc::new(root_store)
    }

    /// Issues a CRL that revokes `certs`.
    pub(crate) fn crl(&self, certs: &[&TestCert]) -> Arc<RevocationLists> {
        self.crl_issued_in(2024, certs)
    }

    /// Issues a CRL dated `year` that revokes `certs`.
    pub(crate) fn crl_issued_in(&self, year: i32, certs: &[&TestCert]) -> Arc<RevocationLists> {
        self.crl_with(certs, |list| list.this_update = date_time_ymd(year, 1, 1))
    }

    /// Issues an empty CRL whose `nextUpdate` is `until`.
    pub(crate) fn crl_valid_until(&self, until: SystemTime) -> Arc<RevocationLists> {
        self.crl_with(&[], |list| {
            let since_epoch = until.duration_since(SystemTime::UNIX_EPOCH).unwrap();
            list.next_update = date_time_ymd(1970, 1, 1) + since_epoch;
        })
    }

    fn crl_with(
        &self,
        certs: &[&TestCert],
        customize: impl FnOnce(&mut CertificateRevocationListParams),
    ) -> Arc<RevocationLists> {
        let to_entry = |cert: &&TestCert| RevokedCertParams {
            serial_number: cert.serial.clone(),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let mut list = CertificateRevocationListParams {
            this_update: date_time_ymd(2024, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: certs.iter().map(to_entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        customize(&mut list);
        let file = self.dir.path().join(format!("{}.crl", self.serial.fetch_add(1, Relaxed)));
        std::fs::write(&file, list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        Arc::new(RevocationLists::read(file).unwrap())
    }

    /// A copy of this CA's CRL without the authority key identifier.
    pub(crate) fn crl_without_key_id(&self, list: &RevocationLists) -> Arc<RevocationLists> {
        let list = list.der().next().unwrap();
        let crl_parts = der_values(split_der(list).1);
        let mut fields = der_values(split_der(crl_parts[0]).1);
        let extensions = der_values(split_der(split_der(fields.pop().unwrap()).1).1).into_iter();
        let is_key_id =
            |extension: &&[u8]| extension.windows(3).any(|part| part == [0x55, 0x1d, 35]);
        let kept_extensions: Vec<_> =
            extensions.filter(|extension| !is_key_id(extension)).collect();
        let kept_extensions = encode_der(0xa0, &encode_der(0x30, &kept_extensions.concat()));
        fields.push(&kept_extensions);
        let crl_der = sign_der(&fields, crl_parts[1], self.issuer.key());
        let lines: Vec<_> = crl_der.chunks(48).map(base64).collect();
        let pem =
            format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", lines.join("\n"));
        let file = self.dir.path().join(format!("{}.crl", self.serial.fetch_add(1, Relaxed)));
        std::fs::write(&file, pem).unwrap();
        Arc::new(RevocationLists::read(file).unwrap())
    }

    /// Concatenates several CRLs into one file, as `client_crl` expects.
    pub(crate) fn bundle_crls(&self, lists: &[Arc<RevocationLists>]) -> Arc<RevocationLists> {
        let read = |list: &Arc<RevocationLists>| std::fs::read_to_string(&list.file).unwrap();
        let file = self.dir.path().join(format!("{}.crl", self.serial.fetch_add(1, Relaxed)));
        std::fs::write(&file, lists.iter().map(read).collect::<String>()).unwrap();
        Arc::new(RevocationLists::read(file).unwrap())
    }

    /// Client authentication that trusts this CA.
    pub(crate) fn client_auth_plan(&self, required: bool) -> ClientsPlan {
        ClientsPlan { ca: self.roots(), required, crl: None }
    }

    /// Returns a client configuration that trusts this CA and presents `cert`.
    pub(crate) fn client_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        cert: Option<&TestCert>,
    ) -> ClientConfig {
        let builder = ClientConfig::builder_with_protocol_versions(versions)
            .with_root_certificates(self.root_store());
        match cert {
            None => builder.with_no_client_auth(),
            Some(cert) => {
                builder.with_client_auth_cert(cert.chain.clone(), cert.key.clone_key()).unwrap()
            }
        }
    }

    /// Returns a server configuration that presents `cert` and requests no client certificate.
    pub(crate) fn server_config(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        cert: &TestCert,
    ) -> ServerConfig {
        ServerConfig::builder_with_protocol_versions(versions)
            .with_no_client_auth()
            .with_single_cert(cert.chain.clone(), cert.key.clone_key())
            .unwrap()
    }

    /// Returns a server configuration that presents `cert` and requires a client certificate from
    /// this CA.
    pub(crate) fn mtls_server_config(&self, cert: &TestCert) -> ServerConfig {
        let verifier = WebPkiClientVerifier::builder(self.root_store()).build().unwrap();
        ServerConfig::builder()
            .with_client_cert_verifier(verifier)
            .with_single_cert(cert.chain.clone(), cert.key.clone_key())
            .unwrap()
    }
}

impl TestCert {
    /// A self-signed copy of this certificate in X.509 v1, which has no extensions.
    pub(crate) fn to_x509_v1(&self) -> TestCert {
        let key = KeyPair::try_from(&self.key).unwrap();
        let encoded = split_der(&self.chain[0]).1;
        let (fields, algorithm) = (der_values(split_der(encoded).1), der_values(encoded)[1]);
        // Drop the version (the first field) and the extensions (the last).
        let chain = vec![CertificateDer::from(sign_der(&fields[1..7], algorithm, &key))];
        let cert = self.files.cert.with_extension("v1.crt");
        std::fs::write(&cert, &chain[0]).unwrap();
        let files = CertificateFiles { cert, ..self.files.clone() };
        TestCert { chain, key: self.key.clone_key(), serial: self.serial.clone(), files }
    }

    /// Loads this certificate and its key from their files, as the proxy does.
    pub(crate) fn certificate(&self) -> Arc<Certificate> {
        Arc::new(Certificate::read(self.files.clone()).unwrap())
    }

    /// This certificate and its key, as rustls presents them.
    pub(crate) fn certified_key(&self) -> Arc<rustls::sign::CertifiedKey> {
        let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&self.key).unwrap();
        Arc::new(rustls::sign::CertifiedKey::new(self.chain.clone(), key))
    }

    /// The settings that serve this certificate without a configured server name.
    pub(crate) fn served_plan(&self) -> ServedPlan {
        ServedPlan { server_name: None, certificate: self.certificate() }
    }

    pub(crate) fn cert_file(&self) -> &Path {
        &self.files.cert
    }

    pub(crate) fn key_file(&self) -> &Path {
        &self.files.key
    }

    /// A trust store that contains only this certificate.
    pub(crate) fn roots(&self) -> Arc<Roots> {
        Arc::new(Roots::read(self.files.cert.clone()).unwrap())
    }
}

/// Splits off the first DER value. Returns its full encoding, its content and the remaining bytes.
fn split_der(bytes: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let (header_len, length) = match bytes[1] {
        short @ ..0x80 => (2, usize::from(short)),
        long => {
            let header_len = 2 + usize::from(long & 0x7f);
            (
                header_len,
                bytes[2..header_len].iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)),
            )
        }
    };
    (
        &bytes[..header_len + length],
        &bytes[header_len..header_len + length],
        &bytes[header_len + length..],
    )
}

/// Splits `bytes` into consecutive DER values.
fn der_values(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (encoded, _, rest) = split_der(bytes);
        values.push(encoded);
        bytes = rest;
    }
    values
}

/// Encodes and signs a certificate or a CRL with these fields.
fn sign_der(fields: &[&[u8]], algorithm: &[u8], key: &KeyPair) -> Vec<u8> {
    let content = encode_der(0x30, &fields.concat());
    let signature = [vec![0], key.sign(&content).unwrap()].concat();
    encode_der(0x30, &[&content[..], algorithm, &encode_der(0x03, &signature)].concat())
}

fn base64(bytes: &[u8]) -> String {
    const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for group in bytes.chunks(3) {
        let bits = (0..3).fold(0, |bits, i| bits << 8 | u32::from(*group.get(i).unwrap_or(&0)));
        for i in 0..4 {
            let symbol = ALPHABET[(bits >> (18 - 6 * i) & 63) as usize];
            text.push(if i > group.len() { '=' } else { symbol.into() });
        }
    }
    text
}

/// Encodes a DER value.
fn encode_der(tag: u8, content: &[u8]) -> Vec<u8> {
    let [high, low] = (content.len() as u16).to_be_bytes();
    let header = match content.len() {
        ..0x80 => vec![tag, low],
        0x80..0x100 => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [&header, content].concat()
}

/// TLS termination with these certificates and default settings.
pub(crate) fn terminate_plan(certs: &[&TestCert]) -> TerminatePlan {
    TerminatePlan {
        certificates: certs.iter().map(|cert| cert.served_plan()).collect(),
        clients: None,
        min_version: TlsVersion::Tls12,
        alpn: Vec::new(),
    }
}

pub(crate) fn terminating_tls(plan: TerminatePlan) -> TlsPlan {
    tls_plan(TlsMode::Terminate(plan))
}

pub(crate) fn tls_plan(mode: TlsMode) -> TlsPlan {
    TlsPlan { mode, handshake_timeout: Duration::from_secs(10), routes: Vec::new() }
}

/// TLS to backends, verified as `name` according to `trust`.
pub(crate) fn originate_plan(trust: Trust, name: &str) -> OriginatePlan {
    OriginatePlan { trust, server_name: Some(name.to_owned()), certificate: None }
}

/// Connects to `address` with the server name `name` and completes the handshake.
pub(crate) async fn connect(
    config: &Arc<ClientConfig>,
    address: SocketAddr,
    name: &str,
) -> io::Result<client::TlsStream<TcpStream>> {
    connect_over(config, TcpStream::connect(address).await?, name).await
}

/// Like [`connect`], over an existing connection.
pub(crate) async fn connect_over(
    config: &Arc<ClientConfig>,
    stream: TcpStream,
    name: &str,
) -> io::Result<client::TlsStream<TcpStream>> {
    let name = ServerName::try_from(name.to_owned()).unwrap();
    TlsConnector::from(Arc::clone(config)).connect(name, stream).await
}

/// A TLS backend that runs `script` on each connection after a successful handshake.
pub(crate) async fn backend<F>(
    config: ServerConfig,
    script: impl Fn(server::TlsStream<TcpStream>) -> F + Clone + Send + Sync + 'static,
) -> Backend
where
    F: Future<Output = ()> + Send + 'static,
{
    let acceptor = TlsAcceptor::from(Arc::new(config));
    Backend::start(move |stream| {
        let (acceptor, script) = (acceptor.clone(), script.clone());
        async move {
            if let Ok(stream) = acceptor.accept(stream).await {
                script(stream).await;
            }
        }
    })
    .await
}

/// Echoes all data until EOF, then sends close_notify.
pub(crate) async fn echo<S>(stream: S)
where
    S: tokio::io::AsyncRead + tokio::io::AsyncWrite,
{
    let (mut read, mut write) = tokio::io::split(stream);
    if tokio::io::copy(&mut read, &mut write).await.is_ok() {
        let _ = tokio::io::AsyncWriteExt::shutdown(&mut write).await;
    }
}

/// Extracts the TLS alert from a rustls error.
pub(crate) fn received_alert(error: &io::Error) -> Option<rustls::AlertDescription> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}
