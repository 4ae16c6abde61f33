//! Test certificates, issued by `tidegate certs` or by openssl with the same CA.

use std::fs;
use std::process::Command;
use std::time::Duration;

use tempfile::TempDir;

use super::openssl::extract_pem;
use super::server::path_string;
use super::{binary, run};

const COMMAND_TIMEOUT: Duration = Duration::from_secs(180);

/// A directory of certificates, deleted on drop.
pub(crate) struct Certs(TempDir);

impl Certs {
    /// Runs `tidegate certs`. A second set from an unrelated CA goes into `wrong/`.
    pub(crate) fn generate() -> Certs {
        let certs = Certs(tempfile::Builder::new().prefix("tidegate-e2e-").tempdir().unwrap());
        let mut command = Command::new(binary());
        command.args(["certs", "--wrong-ca", "--force", "--dir"]).arg(certs.0.path());
        run(&mut command, COMMAND_TIMEOUT);
        certs
    }

    /// The full path of a file.
    pub(crate) fn path(&self, name: &str) -> String {
        path_string(&self.0.path().join(name))
    }

    /// Returns the YAML entries `cert: …, key: …` for the files `{stem}.crt` and `{stem}.key`.
    pub(crate) fn yaml_pair(&self, stem: &str) -> String {
        let file = |extension: &str| self.path(&format!("{stem}.{extension}"));
        format!("cert: \"{}\", key: \"{}\"", file("crt"), file("key"))
    }

    /// The openssl arguments for a client certificate: `-cert … -key …`.
    pub(crate) fn client_cert_args(&self, stem: &str) -> [String; 4] {
        let file = |extension: &str| self.path(&format!("{stem}.{extension}"));
        ["-cert".into(), file("crt"), "-key".into(), file("key")]
    }

    /// Issues a server or client certificate with the common name `stem`. `key_args` holds the
    /// arguments of openssl's `-newkey`. Each of the two files is replaced atomically.
    pub(crate) fn issue(&self, stem: &str, key_args: &[&str], names: &[&str]) {
        let alt_names: Vec<String> = names.iter().map(|name| format!("DNS:{name}")).collect();
        let config = format!(
            "[req]\ndistinguished_name=dn\nx509_extensions=ext\nprompt=no\n[dn]\nCN={stem}\n[ext]\n\
             basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth,clientAuth\nsubjectAltName={}\n",
            alt_names.join(",")
        );
        let path_of = |name: &str| self.path(name);
        let (config_file, temp_files) =
            (path_of("openssl.cnf"), [path_of("new.crt"), path_of("new.key")]);
        fs::write(&config_file, config).unwrap();
        let mut command = Command::new("openssl");
        command.args(["req", "-x509", "-nodes", "-days", "365", "-config", &config_file]);
        command
            .args(["-CA", &path_of("ca.crt"), "-CAkey", &path_of("ca.key"), "-newkey"])
            .args(key_args);
        command.args(["-out", &temp_files[0], "-keyout", &temp_files[1]]);
        run(&mut command, COMMAND_TIMEOUT);
        for (temp_file, extension) in temp_files.iter().zip(["crt", "key"]) {
            fs::rename(temp_file, path_of(&format!("{stem}.{extension}"))).unwrap();
        }
    }

    /// Reads the certificate in `{stem}.crt`, in PEM format.
    pub(crate) fn certificate_pem(&self, stem: &str) -> Option<String> {
        extract_pem(&fs::read_to_string(self.path(&format!("{stem}.crt"))).unwrap_or_default())
    }

    /// Converts a key from PKCS#8 to PKCS#1 or SEC1.
    pub(crate) fn convert_to_traditional_key(&self, stem: &str) {
        let (key, temp_file) = (self.path(&format!("{stem}.key")), self.path("new.key"));
        let arguments = ["pkey", "-traditional", "-in", &key, "-out", &temp_file];
        run(Command::new("openssl").args(arguments), COMMAND_TIMEOUT);
        fs::rename(temp_file, key).unwrap();
    }

    /// Writes the certificate and key into one file, as HAProxy requires, and returns its path.
    pub(crate) fn write_bundle(&self, stem: &str) -> String {
        let read = |extension: &str| fs::read(self.path(&format!("{stem}.{extension}"))).unwrap();
        let bundle = self.path(&format!("{stem}.pem"));
        fs::write(&bundle, [read("crt"), read("key")].concat()).unwrap();
        bundle
    }

    /// Writes an OCSP response with the status `good` for a certificate, and returns its path.
    pub(crate) fn write_ocsp_response(&self, stem: &str) -> String {
        let (cert, ca) = (self.path(&format!("{stem}.crt")), self.path("ca.crt"));
        let serial = self.serial(stem);
        let index = self.path("index.txt");
        fs::write(&index, format!("V\t491231235959Z\t\t{serial}\tunknown\t/CN={stem}\n")).unwrap();
        let staple = self.path(&format!("{stem}.der"));
        let mut command = Command::new("openssl");
        command.args(["ocsp", "-index", &index, "-CA", &ca, "-issuer", &ca, "-cert", &cert]);
        command.args(["-rsigner", &ca, "-rkey", &self.path("ca.key"), "-ndays", "7"]);
        command.args(["-respout", &staple]);
        run(&mut command, COMMAND_TIMEOUT);
        staple
    }

    /// Revokes a certificate, which becomes the only entry in `ca.crl`.
    pub(crate) fn revoke(&self, stem: &str) {
        let (serial, index) = (self.serial(stem), self.path("index.txt"));
        let line = format!("R\t491231235959Z\t250101000000Z\t{serial}\tunknown\t/CN={stem}\n");
        fs::write(&index, line).unwrap();
        let (crl_number_file, config, temp_file) =
            (self.path("number"), self.path("ca.cnf"), self.path("new.crl"));
        fs::write(&crl_number_file, "02\n").unwrap();
        let text = format!(
            "[ca]\ndefault_ca=own\n[own]\ndatabase={index}\ncrlnumber={crl_number_file}\ndefault_md=sha256\n\
             default_crl_days=7\ncrl_extensions=ext\n[ext]\nauthorityKeyIdentifier=keyid\n"
        );
        fs::write(&config, text).unwrap();
        let mut command = Command::new("openssl");
        command.args(["ca", "-gencrl", "-config", &config, "-out", &temp_file]);
        command.args(["-cert", &self.path("ca.crt"), "-keyfile", &self.path("ca.key")]);
        run(&mut command, COMMAND_TIMEOUT);
        fs::rename(temp_file, self.path("ca.crl")).unwrap();
    }

    /// Returns the serial number of `{stem}.crt` in hexadecimal.
    fn serial(&self, stem: &str) -> String {
        let cert = self.path(&format!("{stem}.crt"));
        let output = run(
            Command::new("openssl").args(["x509", "-noout", "-serial", "-in", &cert]),
            COMMAND_TIMEOUT,
        );
        output.trim().trim_start_matches("serial=").to_owned()
    }
}
