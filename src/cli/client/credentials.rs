//! The authority that the client trusts and its own certificate: files as `tidegate certs` writes
//! them.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::net::tls::{Certificate, CertificateFiles, MaterialError, OriginatePlan, Roots, Trust};
use crate::cli::certs::file_name;

/// The files to read.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// Their directory.
    pub dir: PathBuf,
    /// The client's identity: `dir`/`id`.crt and .key, as `tidegate certs` names them; `None`: no
    /// certificate.
    pub id: Option<String>,
    /// Instead of `dir`/ca.crt.
    pub ca: Option<PathBuf>,
    /// Instead of those of `id`: the certificate and its key.
    pub pair: Option<(PathBuf, PathBuf)>,
    /// The name that the server must prove; `None`: the host that the client connects to.
    pub server_name: Option<String>,
}

/// Why the client cannot start.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// No file of such a client.
    #[error("{} has no certificate for `{id}`; {}", .dir.display(), remedy(.there))]
    UnknownClient {
        /// The client.
        id: String,
        /// The directory.
        dir: PathBuf,
        /// The clients that have files there.
        there: Vec<String>,
    },
    /// No directory.
    #[error(
        "{} does not exist; create it with `tidegate certs --dir {}`, choose another \
         directory with `--certs`, or disable TLS with `--plain`",
        .0.display(), .1.display()
    )]
    NoFiles(PathBuf, PathBuf),
    /// A file cannot be used.
    #[error(transparent)]
    File(#[from] MaterialError),
    /// TLS cannot be set up, for example because of the name.
    #[error("cannot set up TLS: {0}; choose another `--server-name`")]
    Setup(String),
}

impl Credentials {
    /// Reads them.
    ///
    /// # Errors
    /// A file is not there, or holds something else.
    pub fn read(self) -> Result<OriginatePlan, CredentialsError> {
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
        let files = match (self.pair, self.id) {
            (Some(pair), _) => Some(pair),
            (None, None) => None,
            (None, Some(id)) => {
                let file = |stem: &str, end| self.dir.join(format!("{stem}.{end}"));
                // The second is for files that others have named.
                let stems = [file_name::stem(&id), id.clone()];
                let Some(stem) = stems.iter().find(|stem| file(stem, "crt").exists()) else {
                    let there = clients_in(&self.dir);
                    return Err(CredentialsError::UnknownClient { id, dir: self.dir, there });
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
        name.strip_suffix(".crt").map(file_name::client)
    };
    let own = |name: &String| !["ca", "server"].contains(&name.as_str());
    let mut names: Vec<_> = entries.filter_map(name).filter(own).collect();
    names.sort();
    names
}

fn remedy(there: &[String]) -> String {
    match there {
        [] => "create one with `tidegate certs`, or choose another directory with `--certs`".to_owned(),
        there => format!("available: {}", there.join(", ")),
    }
}
