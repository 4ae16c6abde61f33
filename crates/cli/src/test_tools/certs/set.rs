//! A CA with the certificates and the CRL that it signs, and their files.

use std::collections::HashSet;
use std::fs;
use std::path::{Path, PathBuf};

use percent_encoding::{AsciiSet, utf8_percent_encode};
use rcgen::{
    CertificateParams, CertificateRevocationListParams, ExtendedKeyUsagePurpose, Issuer,
    KeyIdMethod, KeyPair, RevocationReason, RevokedCertParams, SanType, SerialNumber,
    date_time_ymd,
};
use rustls::pki_types::DnsName;
use tidegate_base::common::hex;
use tidegate_base::common::whole_file::{self, Access};

use super::params::{
    NOT_BEFORE_DAY, base_params, ca_params, generate_error, random_serial, server_san,
    to_ascii_string, unix_time_at_day,
};
use super::{CertsError, CertsOptions, file_name};

/// Prefix of the common name of every generated CA.
pub(super) const CA_NAME_PREFIX: &str = "tidegate certs ";

/// Permissions for all files except private keys.
const PUBLIC_ACCESS: Access = Access { mode: 0o644, owner: None };

/// Generated files that have not been written yet.
pub(super) struct CertSet<'a> {
    dir: &'a Path,
    issuer: Issuer<'static, KeyPair>,
    files: Vec<PendingFile>,
    /// The text to print, with one line for each certificate or CRL.
    pub(super) report: String,
}

/// A file of a set.
struct PendingFile {
    name: String,
    pem: String,
    access: Access,
}

impl<'a> CertSet<'a> {
    /// Creates an empty set for an existing CA.
    pub(super) fn with_issuer(dir: &'a Path, issuer: Issuer<'static, KeyPair>) -> Self {
        CertSet { dir, issuer, files: Vec::new(), report: String::new() }
    }

    /// Generates in memory a new CA, a server certificate, the valid client certificates, a revoked
    /// and an expired one, and the CRL.
    pub(super) fn generate(options: &CertsOptions, dir: &'a Path) -> Result<Self, CertsError> {
        let mut set = CertSet::with_new_ca(dir, options.days)?;
        set.issue_server(&options.server_names, options.days)?;
        for letter in ('a'..='z').take(usize::from(options.clients)) {
            set.issue_client(&format!("client.{letter}"), NOT_BEFORE_DAY, options.days.into())?;
        }
        let revoked = set.issue_client("revoked", NOT_BEFORE_DAY, options.days.into())?;
        // This certificate was valid from 30 days ago until yesterday.
        set.issue_client("expired", -30, -1)?;
        set.revoke(revoked, options.days)?;
        Ok(set)
    }

    /// Generates the CA.
    fn with_new_ca(dir: &'a Path, days: u32) -> Result<Self, CertsError> {
        let to_error = |error| generate_error("the CA", error);
        let key = KeyPair::generate().map_err(to_error)?;
        // Give each CA a unique name. With equal names, a certificate from the wrong CA would fail
        // with "bad signature" instead of "unknown issuer".
        let random_bytes = random_serial()?.to_bytes();
        let suffix = hex(&random_bytes[..4]);
        let params = ca_params(&format!("{CA_NAME_PREFIX}{suffix}"), days)?;
        let certificate = params.self_signed(&key).map_err(to_error)?;
        let key_pem = key.serialize_pem();
        let mut set = CertSet::with_issuer(dir, Issuer::new(params, key));
        set.add_file("ca.crt", certificate.pem(), PUBLIC_ACCESS);
        set.add_file("ca.key", key_pem, Access::PRIVATE);
        set.report_file("ca.crt  ca.key  CA certificate");
        Ok(set)
    }

    fn issue_server(&mut self, names: &[String], days: u32) -> Result<(), CertsError> {
        let mut params = base_params("tidegate", NOT_BEFORE_DAY, days.into())?;
        for name in names {
            params.subject_alt_names.push(server_san(name)?);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign("server", &params)?;
        self.report_file(&format!("server.crt  server.key  for {}", names.join(", ")));
        Ok(())
    }

    /// Issues a client certificate. The validity bounds are in days relative to now.
    pub(super) fn issue_client(
        &mut self,
        name: &str,
        not_before_day: i64,
        not_after_day: i64,
    ) -> Result<SerialNumber, CertsError> {
        let mut params = base_params(name, not_before_day, not_after_day)?;
        let stem = file_name::encode_stem(name);
        // A URI must be ASCII, so percent-encode the characters that the file stem keeps.
        let path = utf8_percent_encode(&stem, &AsciiSet::EMPTY).to_string();
        params.subject_alt_names =
            vec![SanType::URI(to_ascii_string(&format!("spiffe://tidegate/{path}"))?)];
        if DnsName::try_from(name).is_ok() {
            params.subject_alt_names.insert(0, SanType::DnsName(to_ascii_string(name)?));
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let serial = random_serial()?;
        params.serial_number = Some(serial.clone());
        self.sign(&stem, &params)?;
        let description = match name {
            "revoked" => "revoked client certificate (rejected when `client_crl` is set to ca.crl)",
            "expired" => "expired client certificate (always rejected)",
            _ => "client certificate",
        };
        self.report_file(&format!("{stem}.crt  {stem}.key  {description}"));
        Ok(serial)
    }

    /// Adds a CRL that revokes `serial`.
    fn revoke(&mut self, serial: SerialNumber, days: u32) -> Result<(), CertsError> {
        let day = |day: i64| date_time_ymd(1970, 1, 1) + unix_time_at_day(day);
        let crl = CertificateRevocationListParams {
            this_update: day(NOT_BEFORE_DAY),
            next_update: day(days.into()),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![RevokedCertParams {
                serial_number: serial,
                revocation_time: day(NOT_BEFORE_DAY),
                reason_code: Some(RevocationReason::KeyCompromise),
                invalidity_date: None,
            }],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let signed = crl.signed_by(&self.issuer).and_then(|crl| crl.pem());
        let pem = signed.map_err(|error| generate_error("the revocation list", error))?;
        self.add_file("ca.crl", pem, PUBLIC_ACCESS);
        self.report_file("ca.crl  certificate revocation list");
        Ok(())
    }

    /// Generates a key, signs its certificate, and adds both as `<stem>.key` and `<stem>.crt`.
    fn sign(&mut self, stem: &str, params: &CertificateParams) -> Result<(), CertsError> {
        let to_error = |error| generate_error(stem, error);
        let key = KeyPair::generate().map_err(to_error)?;
        let certificate = params.signed_by(&key, &self.issuer).map_err(to_error)?;
        self.add_file(&format!("{stem}.key"), key.serialize_pem(), Access::PRIVATE);
        self.add_file(&format!("{stem}.crt"), certificate.pem(), PUBLIC_ACCESS);
        Ok(())
    }

    fn add_file(&mut self, name: &str, pem: String, access: Access) {
        self.files.push(PendingFile { name: name.to_owned(), pem, access });
    }

    /// Appends a line about a generated file to the text that the command prints.
    fn report_file(&mut self, description: &str) {
        self.report += &format!("{}/{description}\n", self.dir.display());
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = PathBuf> {
        self.files.iter().map(|file| self.dir.join(&file.name))
    }

    pub(super) fn write_files(&self) -> Result<(), CertsError> {
        let created = fs::create_dir_all(self.dir);
        created.map_err(|error| CertsError::Write { path: self.dir.to_owned(), error })?;
        let mut files = self.paths().zip(&self.files);
        files.try_for_each(|(path, file)| {
            let written = whole_file::replace(&path, file.pem.as_bytes(), file.access);
            written.map_err(|error| CertsError::Write { path, error })
        })
    }

    /// Writes all files and returns the text to print, with a warning for each leftover client
    /// certificate from a previous CA.
    pub(super) fn write(&self) -> Result<String, CertsError> {
        self.write_files()?;
        let written: HashSet<PathBuf> = self.paths().collect();
        let stale_warnings = ('a'..='z')
            .map(|letter| self.dir.join(format!("client.{letter}.crt")))
            .filter(|path| !written.contains(path) && path.exists())
            .map(|path| {
                let path = path.display();
                format!("{path}  was signed by a previous CA and will be rejected; delete it\n")
            });
        Ok(self.report.clone() + &stale_warnings.collect::<String>())
    }
}
