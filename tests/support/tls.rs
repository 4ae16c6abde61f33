//! Test certificates, and TLS clients and backends that do not use tidegate's TLS code.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType, SerialNumber,
    SignatureAlgorithm, SigningKey as _, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig, SupportedProtocolVersion};
use tempfile::TempDir;
use tidegate::net::tls::{
    Certificate, CertificateFiles, ClientsPlan, OriginatePlan, RevocationLists, Roots, ServedPlan,
    TerminatePlan, TlsMode, TlsPlan, TlsVersion, Trust,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::backend::Backend;

pub(crate) static TLS12: &[&SupportedProtocolVersion] = &[&rustls::version::TLS12];
pub(crate) static TLS13: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13];

static AUTHORITIES: AtomicU8 = AtomicU8::new(1);

/// A CA and the directory that contains its files.
pub(crate) struct Authority {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
    root: CertificateDer<'static>,
    /// The chain to the root, if this is an intermediate CA.
    links: Vec<CertificateDer<'static>>,
    serial: AtomicU8,
}

/// A certificate, its key and their file paths.
pub(crate) struct Pair {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
    pub(crate) serial: SerialNumber,
    files: CertificateFiles,
}

impl Authority {
    pub(crate) fn new() -> Authority {
        // Names must be unique, or one CA would be mistaken for another with a bad signature.
        Authority::named(&format!("authority {}", AUTHORITIES.fetch_add(1, Relaxed)))
    }

    /// Creates a CA with this name. Reusing a name simulates a CA that has renewed its key.
    pub(crate) fn named(name: &str) -> Authority {
        let dir = tempfile::tempdir().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(1));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let made = params.self_signed(&key).unwrap();
        std::fs::write(dir.path().join("ca.crt"), made.pem()).unwrap();
        let (root, links) = (made.der().clone(), Vec::new());
        Authority { dir, issuer: Issuer::new(params, key), root, links, serial: AtomicU8::new(1) }
    }

    /// Creates an intermediate CA signed by this one. Also returns its certificate, which is part
    /// of every chain that it issues.
    pub(crate) fn under(&self) -> (Authority, Pair) {
        self.under_named(&format!("intermediate {}", AUTHORITIES.fetch_add(1, Relaxed)))
    }

    /// As [`Authority::under`], with this name.
    pub(crate) fn under_named(&self, name: &str) -> (Authority, Pair) {
        let mut made = CertificateParams::default();
        let pair = self.pair_of(&[], |params| {
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
            params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
            made = params.clone();
        });
        let dir = tempfile::tempdir().unwrap();
        std::fs::copy(self.file(), dir.path().join("ca.crt")).unwrap();
        let key = KeyPair::try_from(&pair.key).unwrap();
        let issuer = Issuer::new(made, key);
        let (root, links) = (self.root.clone(), pair.chain.clone());
        (Authority { dir, issuer, root, links, serial: AtomicU8::new(1) }, pair)
    }

    /// A certificate with these DNS names, the first of which is its common name.
    pub(crate) fn pair(&self, names: &[&str]) -> Pair {
        self.pair_of(names, |_| {})
    }

    /// As [`Authority::pair`], changed by `change` before it is signed.
    pub(crate) fn pair_of(
        &self,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Pair {
        self.pair_with(&rcgen::PKCS_ECDSA_P256_SHA256, names, change)
    }

    /// Like [`Authority::pair_of`], with the given key type.
    pub(crate) fn pair_with(
        &self,
        kind: &'static SignatureAlgorithm,
        names: &[&str],
        change: impl FnOnce(&mut CertificateParams),
    ) -> Pair {
        let number = self.serial.fetch_add(1, Relaxed);
        let key = KeyPair::generate_for(kind).unwrap();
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
        change(&mut params);
        let made = params.signed_by(&key, &self.issuer).unwrap();
        let file = |end: &str| self.dir.path().join(format!("{number}.{end}"));
        let files = CertificateFiles { cert: file("crt"), key: file("key"), ocsp: None };
        std::fs::write(&files.cert, made.pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
        let chain = [made.der().clone()].into_iter().chain(self.links.clone()).collect();
        Pair { chain, key: PrivateKeyDer::try_from(key.serialize_der()).unwrap(), serial, files }
    }

    pub(crate) fn file(&self) -> PathBuf {
        self.dir.path().join("ca.crt")
    }

    pub(crate) fn roots(&self) -> Arc<Roots> {
        Arc::new(Roots::read(self.file()).unwrap())
    }

    /// This CA and another in one file.
    pub(crate) fn roots_with(&self, other: &Authority) -> Arc<Roots> {
        let both = [self, other].map(|one| std::fs::read_to_string(one.file()).unwrap());
        let file = self.dir.path().join("both.crt");
        std::fs::write(&file, both.concat()).unwrap();
        Arc::new(Roots::read(file).unwrap())
    }

    pub(crate) fn store(&self) -> Arc<RootCertStore> {
        let mut store = RootCertStore::empty();
        store.add(self.root.clone()).unwrap();
        Arc::new(store)
    }

    /// A CRL that revokes `pairs`.
    pub(crate) fn revoking(&self, pairs: &[&Pair]) -> Arc<RevocationLists> {
        self.revoked_in(2024, pairs)
    }

    /// A CRL issued in `year` that revokes `pairs`.
    pub(crate) fn revoked_in(&self, year: i32, pairs: &[&Pair]) -> Arc<RevocationLists> {
        let revoked = |pair: &&Pair| RevokedCertParams {
            serial_number: pair.serial.clone(),
            revocation_time: date_time_ymd(2024, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(year, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: pairs.iter().map(revoked).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let file = self.dir.path().join(format!("{}.crl", self.serial.fetch_add(1, Relaxed)));
        std::fs::write(&file, list.signed_by(&self.issuer).unwrap().pem().unwrap()).unwrap();
        Arc::new(RevocationLists::read(file).unwrap())
    }

    /// A copy of this CA's CRL without the authority key identifier.
    pub(crate) fn without_key_id(&self, list: &RevocationLists) -> Arc<RevocationLists> {
        let list = list.der().next().unwrap();
        let whole = parts(der(list).1);
        let mut fields = parts(der(whole[0]).1);
        let extensions = parts(der(der(fields.pop().unwrap()).1).1).into_iter();
        let names_key =
            |extension: &&[u8]| extension.windows(3).any(|part| part == [0x55, 0x1d, 35]);
        let others: Vec<_> = extensions.filter(|extension| !names_key(extension)).collect();
        let others = enclosed(0xa0, &enclosed(0x30, &others.concat()));
        fields.push(&others);
        let made = signed(&fields, whole[1], self.issuer.key());
        let lines: Vec<_> = made.chunks(48).map(base64).collect();
        let pem =
            format!("-----BEGIN X509 CRL-----\n{}\n-----END X509 CRL-----\n", lines.join("\n"));
        let file = self.dir.path().join(format!("{}.crl", self.serial.fetch_add(1, Relaxed)));
        std::fs::write(&file, pem).unwrap();
        Arc::new(RevocationLists::read(file).unwrap())
    }

    /// Several revocation lists in one file, as `client_crl` takes them.
    pub(crate) fn bundle(&self, lists: &[Arc<RevocationLists>]) -> Arc<RevocationLists> {
        let read = |list: &Arc<RevocationLists>| std::fs::read_to_string(&list.file).unwrap();
        let file = self.dir.path().join(format!("{}.crl", self.serial.fetch_add(1, Relaxed)));
        std::fs::write(&file, lists.iter().map(read).collect::<String>()).unwrap();
        Arc::new(RevocationLists::read(file).unwrap())
    }

    /// Client authentication that trusts this CA.
    pub(crate) fn clients(&self, required: bool) -> ClientsPlan {
        ClientsPlan { ca: self.roots(), required, crl: None }
    }

    /// A client that trusts this CA and presents `pair`.
    pub(crate) fn client(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        pair: Option<&Pair>,
    ) -> ClientConfig {
        let builder = ClientConfig::builder_with_protocol_versions(versions)
            .with_root_certificates(self.store());
        match pair {
            None => builder.with_no_client_auth(),
            Some(pair) => {
                builder.with_client_auth_cert(pair.chain.clone(), pair.key.clone_key()).unwrap()
            }
        }
    }

    /// A server that presents `pair` and requests no client certificate.
    pub(crate) fn server(
        &self,
        versions: &[&'static SupportedProtocolVersion],
        pair: &Pair,
    ) -> ServerConfig {
        ServerConfig::builder_with_protocol_versions(versions)
            .with_no_client_auth()
            .with_single_cert(pair.chain.clone(), pair.key.clone_key())
            .unwrap()
    }

    /// A server that presents `pair` and requires a client certificate from this CA.
    pub(crate) fn strict_server(&self, pair: &Pair) -> ServerConfig {
        let verifier = WebPkiClientVerifier::builder(self.store()).build().unwrap();
        ServerConfig::builder()
            .with_client_cert_verifier(verifier)
            .with_single_cert(pair.chain.clone(), pair.key.clone_key())
            .unwrap()
    }
}

impl Pair {
    /// A self-signed copy of this certificate in X.509 v1, which has no extensions.
    pub(crate) fn in_version_1(&self) -> Pair {
        let key = KeyPair::try_from(&self.key).unwrap();
        let whole = der(&self.chain[0]).1;
        let (fields, algorithm) = (parts(der(whole).1), parts(whole)[1]);
        // Drop the version (the first field) and the extensions (the last).
        let chain = vec![CertificateDer::from(signed(&fields[1..7], algorithm, &key))];
        let cert = self.files.cert.with_extension("v1.crt");
        std::fs::write(&cert, &chain[0]).unwrap();
        let files = CertificateFiles { cert, ..self.files.clone() };
        Pair { chain, key: self.key.clone_key(), serial: self.serial.clone(), files }
    }

    pub(crate) fn certificate(&self) -> Arc<Certificate> {
        Arc::new(Certificate::read(self.files.clone()).unwrap())
    }

    pub(crate) fn served(&self) -> ServedPlan {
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
fn der(bytes: &[u8]) -> (&[u8], &[u8], &[u8]) {
    let (head, length) = match bytes[1] {
        short @ ..0x80 => (2, usize::from(short)),
        long => {
            let head = 2 + usize::from(long & 0x7f);
            (head, bytes[2..head].iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte)))
        }
    };
    (&bytes[..head + length], &bytes[head..head + length], &bytes[head + length..])
}

/// Splits `bytes` into consecutive DER values.
fn parts(mut bytes: &[u8]) -> Vec<&[u8]> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (whole, _, rest) = der(bytes);
        all.push(whole);
        bytes = rest;
    }
    all
}

/// A certificate or a revocation list with these fields.
fn signed(fields: &[&[u8]], algorithm: &[u8], key: &KeyPair) -> Vec<u8> {
    let content = enclosed(0x30, &fields.concat());
    let signature = [vec![0], key.sign(&content).unwrap()].concat();
    enclosed(0x30, &[&content[..], algorithm, &enclosed(0x03, &signature)].concat())
}

fn base64(bytes: &[u8]) -> String {
    const SIGNS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut text = String::new();
    for three in bytes.chunks(3) {
        let all = (0..3).fold(0, |all, at| all << 8 | u32::from(*three.get(at).unwrap_or(&0)));
        for at in 0..4 {
            let sign = SIGNS[(all >> (18 - 6 * at) & 63) as usize];
            text.push(if at > three.len() { '=' } else { sign.into() });
        }
    }
    text
}

fn enclosed(tag: u8, content: &[u8]) -> Vec<u8> {
    let [high, low] = (content.len() as u16).to_be_bytes();
    let head = match content.len() {
        ..0x80 => vec![tag, low],
        0x80..0x100 => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [&head, content].concat()
}

/// TLS termination with these certificates and default settings.
pub(crate) fn terminate(pairs: &[&Pair]) -> TerminatePlan {
    TerminatePlan {
        certificates: pairs.iter().map(|pair| pair.served()).collect(),
        clients: None,
        min_version: TlsVersion::Tls12,
        alpn: Vec::new(),
    }
}

pub(crate) fn terminated(plan: TerminatePlan) -> TlsPlan {
    tls(TlsMode::Terminate(plan))
}

pub(crate) fn tls(mode: TlsMode) -> TlsPlan {
    TlsPlan { mode, handshake_timeout: Duration::from_secs(10), routes: Vec::new() }
}

/// TLS to backends, verified as `name` according to `trust`.
pub(crate) fn originate(trust: Trust, name: &str) -> OriginatePlan {
    OriginatePlan { trust, server_name: Some(name.to_owned()), certificate: None }
}

/// Connects to `address` with the server name `name` and completes the handshake.
pub(crate) async fn connect(
    config: &Arc<ClientConfig>,
    address: SocketAddr,
    name: &str,
) -> io::Result<client::TlsStream<TcpStream>> {
    over(config, TcpStream::connect(address).await?, name).await
}

/// Like [`connect`], over an existing connection.
pub(crate) async fn over(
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
pub(crate) fn alert(error: &io::Error) -> Option<rustls::AlertDescription> {
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}
