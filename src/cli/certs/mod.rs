//! `tidegate certs`: a certificate authority with a server, some clients, and some that must be
//! refused. For trying things out only: with `ca.key` anyone can make a certificate for any
//! identity.

mod clients;
pub(crate) mod file_name;
mod params;
mod set;
#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

use self::set::Set;

pub use self::clients::{AddError, add};

/// The folder of the set whose authority nobody trusts.
const WRONG: &str = "wrong";

/// The certificates to make.
#[derive(Clone, Debug)]
pub struct CertsOptions {
    /// The directory for the files.
    pub dir: PathBuf,
    /// How many clients: `client.a`, `client.b`, …, at most 26.
    pub clients: u8,
    /// Names and addresses of the server.
    pub server_names: Vec<String>,
    /// For how many days they are valid, from now on.
    pub days: u32,
    /// Also a second set, with the same names, of an authority that nobody trusts.
    pub wrong_ca: bool,
    /// Whether files may be overwritten.
    pub force: bool,
}

/// Why certificates were not made, or not all.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// A file is there already.
    #[error(
        "{} already exists, so nothing was overwritten; use `--force` to regenerate all \
         files, or choose another `--dir`", .0.display()
    )]
    Exists(PathBuf),
    /// A name cannot be that of a server.
    #[error(
        "`{}` is not a valid server name; use a DNS name, a wildcard such as `*.example.com`, \
         or an IP address", .0.escape_debug()
    )]
    Name(String),
    /// A file cannot be written.
    #[error("cannot write {}: {error}", .path.display())]
    Write {
        /// Which file.
        path: PathBuf,
        /// The system's answer.
        error: io::Error,
    },
    /// A certificate cannot be made.
    #[error("cannot generate a certificate for {what}: {error}")]
    Make {
        /// Its holder.
        what: String,
        /// The reason.
        error: rcgen::Error,
    },
    /// The system's random numbers.
    #[error("cannot get random bytes from the system: {0}")]
    Random(rand::rngs::SysError),
}

/// Makes the set. Returns the text to print: the files written, and what to try next.
///
/// # Errors
/// A file is there already, cannot be written, or a name cannot stand in a certificate. All are made
/// before the first is written.
pub fn make(options: &CertsOptions) -> Result<String, CertsError> {
    let CertsOptions { dir, wrong_ca, force, .. } = options;
    let wrong = dir.join(WRONG);
    let mut report = String::new();
    let mut sets = vec![Set::make(options, dir)?];
    if *wrong_ca {
        let whole = ["ca.crt", "server.crt", "server.key"];
        if !force && whole.iter().all(|name| dir.join(name).exists()) {
            // Only the second set is missing.
            sets.clear();
            report += &format!("{} already contains certificates, which were kept\n", dir.display());
        }
        sets.push(Set::make(options, &wrong)?);
    }
    let there = sets.iter().flat_map(Set::paths).find(|path| path.exists());
    if let Some(path) = there.filter(|_| !force) {
        return Err(CertsError::Exists(path));
    }
    for set in &sets {
        report += &set.write()?;
    }
    if *wrong_ca {
        report += &format!(
            "{} is an untrusted CA: use its certificates to test rejection\n",
            wrong.join("ca.crt").display()
        );
    }
    let shown = dir.display();
    let id = if options.clients > 0 { "--id client.a " } else { "" };
    Ok(report
        + &format!(
            "use them in a rule: tls: {{ cert: {shown}/server.crt, key: {shown}/server.key, \
             client_ca: {shown}/ca.crt, client_crl: {shown}/ca.crl }}\nthen test with: \
             tidegate client --certs {shown} {id}--connect 127.0.0.1:8443\n"
        ))
}
