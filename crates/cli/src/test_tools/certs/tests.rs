use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection};
use tidegate_base::common::time;
use tidegate_net::tls::{Certificate, CertificateFiles};

use super::*;

fn options(dir: &Path) -> CertsOptions {
    CertsOptions {
        dir: dir.join("certs"),
        clients: 2,
        server_names: ["localhost", "*.example.com", "::1"].map(str::to_owned).into(),
        days: 20,
        wrong_ca: false,
        force: false,
    }
}

fn chain(dir: &Path, stem: &str) -> Vec<CertificateDer<'static>> {
    let file = dir.join(format!("{stem}.crt"));
    vec![CertificateDer::from_pem_file(file).unwrap()]
}

fn key(dir: &Path, stem: &str) -> PrivateKeyDer<'static> {
    PrivateKeyDer::from_pem_file(dir.join(format!("{stem}.key"))).unwrap()
}

fn roots(dir: &Path) -> RootCertStore {
    let mut roots = RootCertStore::empty();
    roots.add(chain(dir, "ca").remove(0)).unwrap();
    roots
}

/// Runs a handshake between `client`, which trusts the CA in `client_dir`, and the server in `dir`,
/// which checks its CRL.
pub(super) fn handshake(
    dir: &Path,
    client_dir: &Path,
    client: &str,
    name: &str,
) -> Result<(), String> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let crl = CertificateRevocationListDer::from_pem_file(dir.join("ca.crl")).unwrap();
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots(dir)), provider.clone())
            .with_crls([crl])
            .build()
            .unwrap();
    let server = ServerConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain(dir, "server"), key(dir, "server"))
        .unwrap();
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots(client_dir))
        .with_client_auth_cert(chain(client_dir, client), key(client_dir, client))
        .unwrap();
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut server = ServerConnection::new(Arc::new(server)).unwrap();
    for _ in 0..10 {
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        server.read_tls(&mut &*bytes).unwrap();
        server.process_new_packets().map_err(|error| format!("server: {error}"))?;
        bytes.clear();
        server.write_tls(&mut bytes).unwrap();
        client.read_tls(&mut &*bytes).unwrap();
        client.process_new_packets().map_err(|error| format!("client: {error}"))?;
    }
    assert!(!server.is_handshaking() && !client.is_handshaking());
    Ok(())
}

#[test]
fn only_valid_client_certificates_pass_the_handshake() {
    let dir = tempfile::tempdir().unwrap();
    let options = CertsOptions { wrong_ca: true, ..options(dir.path()) };
    let report = generate(&options).unwrap();
    let certs = &options.dir;
    assert!(report.contains("tidegate client --certs"), "{report}");
    for (client, name) in
        [("client.a", "localhost"), ("client.b", "db.example.com"), ("client.b", "::1")]
    {
        handshake(certs, certs, client, name).unwrap();
    }
    let error_for = |client: &str| handshake(certs, certs, client, "localhost").unwrap_err();
    assert!(error_for("revoked").contains("Revoked"), "{}", error_for("revoked"));
    assert!(error_for("expired").contains("xpired"), "{}", error_for("expired"));
    assert!(error_for("server").contains("extended key usage"), "{}", error_for("server"));
    let name_error = handshake(certs, certs, "client.a", "example.org").unwrap_err();
    assert!(
        name_error.starts_with("client: ") && name_error.contains("not valid for name"),
        "{name_error}"
    );

    let untrusted_dir = certs.join("wrong");
    handshake(&untrusted_dir, &untrusted_dir, "client.a", "localhost").unwrap();
    assert!(
        handshake(certs, &untrusted_dir, "client.a", "localhost")
            .unwrap_err()
            .starts_with("client: ")
    );
    fs::copy(certs.join("ca.crt"), untrusted_dir.join("ca.crt")).unwrap();
    let issuer_error = handshake(certs, &untrusted_dir, "client.a", "localhost").unwrap_err();
    assert!(
        issuer_error.starts_with("server: ") && issuer_error.contains("UnknownIssuer"),
        "{issuer_error}"
    );
}

#[test]
fn clients_have_identities_and_keys_are_private() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    generate(&options).unwrap();
    let files = |stem: &str| CertificateFiles {
        cert: options.dir.join(format!("{stem}.crt")),
        key: options.dir.join(format!("{stem}.key")),
        ocsp: None,
    };
    let info = Certificate::read(files("client.b")).unwrap().facts;
    assert_eq!(info.identity.common_name.as_deref(), Some("client.b"));
    assert_eq!(info.identity.uris, ["spiffe://tidegate/client.b"]);
    assert_eq!(info.identity.dns, ["client.b"]);
    let hours_left = (info.not_after_ms - time::unix_ms()) / 3_600_000;
    assert!((20 * 24 - 1..=20 * 24).contains(&hours_left), "{hours_left} hours");
    assert!(!options.dir.join("client.c.crt").exists());
    for entry in fs::read_dir(&options.dir).unwrap() {
        let path = entry.unwrap().path();
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        let private = path.extension().is_some_and(|extension| extension == "key");
        assert_eq!(mode, if private { 0o600 } else { 0o644 }, "{}", path.display());
    }
}

#[test]
fn overwriting_requires_force() {
    let dir = tempfile::tempdir().unwrap();
    let options = options(dir.path());
    generate(&options).unwrap();
    let ca = || fs::read_to_string(options.dir.join("ca.crt")).unwrap();
    let before = ca();
    let error = generate(&options).unwrap_err().to_string();
    assert!(error.contains("--force") && error.contains("ca.crt"), "{error}");
    assert_eq!(ca(), before);
    // Adding the untrusted set overwrites nothing.
    let with_untrusted_ca = CertsOptions { wrong_ca: true, ..options.clone() };
    assert!(generate(&with_untrusted_ca).unwrap().contains("were kept"));
    assert_eq!(ca(), before);
    assert!(generate(&with_untrusted_ca).is_err(), "both sets exist now");
    let forced = CertsOptions { force: true, ..options.clone() };
    generate(&forced).unwrap();
    assert_ne!(ca(), before);
}

#[test]
fn existing_files_block_generation_and_stale_ones_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let options = CertsOptions { wrong_ca: true, ..options(dir.path()) };
    for name in ["ca.key", "server.key", "client.b.key", "ca.crl", "wrong/ca.key"] {
        let path = options.dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "mine").unwrap();
        let error = generate(&options).unwrap_err().to_string();
        assert!(error.contains(&format!("{name} already exists")), "{error}");
        let existing = fs::read_dir(path.parent().unwrap()).unwrap();
        let files = existing.filter(|entry| entry.as_ref().unwrap().path().is_file());
        assert_eq!((fs::read_to_string(&path).unwrap().as_str(), files.count()), ("mine", 1));
        fs::remove_file(&path).unwrap();
    }
    let report = generate(&options).unwrap();
    assert!(!report.contains("previous CA"), "{report}");
    let report = generate(&CertsOptions { force: true, clients: 0, ..options }).unwrap();
    for name in ["client.a", "client.b"] {
        assert!(report.contains(&format!("{name}.crt  was signed by a previous CA")), "{report}");
    }
}

#[test]
fn invalid_server_names_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    for name in ["bücher.example", "", "a b", "https://a.example", "a.example:8443", "*", "a.*"] {
        let options = CertsOptions { server_names: vec![name.to_owned()], ..options(dir.path()) };
        let error = generate(&options).unwrap_err().to_string();
        assert!(error.contains(&format!("`{name}` is not a valid server name")), "{error}");
        assert!(!options.dir.exists(), "no files may be written");
    }
}
