//! Loads the test client's CA and certificate from files written by `tidegate certs`.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tidegate_net::tls::{
    Certificate, CertificateFiles, MaterialError, OriginatePlan, Roots, Trust,
};

use crate::test_tools::certs::file_name;

/// The files to read.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// The directory that contains the files.
    pub dir: PathBuf,
    /// Selects the certificate and key in `dir` by client name. `None` means no client certificate.
    pub id: Option<String>,
    /// Overrides `ca.crt` in `dir`.
    pub ca: Option<PathBuf>,
    /// Overrides the certificate and key selected by `id`.
    pub cert_and_key: Option<(PathBuf, PathBuf)>,
    /// The name for SNI and verification. Defaults to the target host.
    pub server_name: Option<String>,
}

/// Why the client cannot start.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The directory has no certificate for this client.
    #[error("{} has no certificate for `{id}`; {}", .dir.display(), available_clients_hint(.available))]
    UnknownClient {
        /// The client.
        id: String,
        /// The directory.
        dir: PathBuf,
        /// The clients that have files there.
        available: Vec<String>,
    },
    /// The directory or its CA file does not exist.
    #[error(
        "{} does not exist; create it with `tidegate certs --dir {}`, choose another \
         directory with `--certs`, or disable TLS with `--plain`",
        .0.display(), .1.display()
    )]
    NoFiles(PathBuf, PathBuf),
    /// A file is unreadable or invalid.
    #[error(transparent)]
    File(#[from] MaterialError),
    /// TLS cannot be set up, for example because of the name.
    #[error("cannot set up TLS: {0}; choose another `--server-name`")]
    Setup(String),
}

impl Credentials {
    /// Loads the files.
    ///
    /// # Errors
    /// A file is missing or invalid.
    pub fn load(self) -> Result<OriginatePlan, CredentialsError> {
        let ca = match self.ca {
            Some(ca) => ca,
            None => {
                let ca = self.dir.join("ca.crt");
                if !ca.exists() {
                    return Err(CredentialsError::NoFiles(ca, self.dir));
                }
                ca
            }
        };
        let files = match (self.cert_and_key, self.id) {
            (Some(pair), _) => Some(pair),
            (None, None) => None,
            (None, Some(id)) => {
                let file = |stem: &str, extension| self.dir.join(format!("{stem}.{extension}"));
                // The unencoded name covers files that another tool created.
                let stems = [file_name::encode_stem(&id), id.clone()];
                let Some(stem) = stems.iter().find(|stem| file(stem, "crt").exists()) else {
                    let available = clients_in(&self.dir);
                    return Err(CredentialsError::UnknownClient { id, dir: self.dir, available });
                };
                Some((file(stem, "crt"), file(stem, "key")))
            }
        };
        let read = |(cert, key)| Certificate::read(CertificateFiles { cert, key, ocsp: None });
        Ok(OriginatePlan {
            trust: Trust::Roots(Arc::new(Roots::read(ca)?)),
            server_name: self.server_name,
            certificate: files.map(read).transpose()?.map(Arc::new),
        })
    }
}

/// The clients that have a certificate in `dir`.
fn clients_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let name = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().ok()?;
        name.strip_suffix(".crt").map(file_name::decode_stem)
    };
    let is_client = |name: &String| !["ca", "server"].contains(&name.as_str());
    let mut names: Vec<_> = entries.filter_map(name).filter(is_client).collect();
    names.sort();
    names
}

fn available_clients_hint(available: &[String]) -> String {
    match available {
        [] => "create one with `tidegate certs`, or choose another directory with `--certs`"
            .to_owned(),
        available => format!("available: {}", available.join(", ")),
    }
}
