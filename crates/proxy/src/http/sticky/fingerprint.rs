//! Recognizes a sticky cookie whose session cookie has expired in the browser.
//!
//! A request does not show the paths of its cookies. With sticky cookies for `/` and `/app` but only one
//! session ID, either application could be the live one. A client with several applications therefore
//! gets a fingerprint, 16 bits of a hash, of each new session ID. It is a separate cookie, because
//! the sticky cookie has a fixed length that all nodes check.

use tidegate_http::headers::cookie::{Attributes, cookies, write_set_cookie};
use tidegate_http::message::Field;
use tidegate_http::message::sink::FieldSink;

use super::MAX_COOKIES;
use super::application::Application;

/// The cookie `PREFIX_PATH=SESSION`, in which both hashes have 4 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fingerprint {
    path: u16,
    session: u16,
}

/// The fingerprints in a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Fingerprints(Vec<Fingerprint>);

/// Whether a session belongs to an application, from the least to the most likely.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SessionMatch {
    Different,
    Unknown,
    Same,
}

impl Fingerprint {
    fn new(application: Application, session_hash: u64) -> Self {
        Fingerprint { path: application.path_hash(), session: session_hash as u16 }
    }

    /// The path hash in the `name` of a fingerprint cookie.
    pub(super) fn parse_name(name: &[u8], prefix: &str) -> Option<u16> {
        parse_hash(name.strip_prefix(prefix.as_bytes())?.strip_prefix(b"_")?)
    }

    pub(super) fn write(self, out: &mut impl FieldSink, prefix: &str, attributes: &Attributes<'_>) {
        let value = |out: &mut Vec<u8>| out.extend(format!("{:04x}", self.session).bytes());
        write_set_cookie(out, &format!("{prefix}_{:04x}", self.path), value, attributes);
    }
}

impl Fingerprints {
    pub(super) fn read(fields: &[Field<'_>], prefix: &str) -> Self {
        let parsed = cookies(fields).filter_map(|(name, value)| {
            Some(Fingerprint {
                path: Fingerprint::parse_name(name, prefix)?,
                session: parse_hash(value)?,
            })
        });
        Fingerprints(parsed.collect())
    }

    /// Compares a session ID's hash with the fingerprint that the client has for `application`.
    pub(super) fn compare(&self, application: Application, session_hash: u64) -> SessionMatch {
        match self.get(application) {
            None => SessionMatch::Unknown,
            Some(known) if known == Fingerprint::new(application, session_hash) => {
                SessionMatch::Same
            }
            Some(_) => SessionMatch::Different,
        }
    }

    /// The fingerprints to set in a response that has `started` these sessions. `received` and `sent` are
    /// the numbers of the sticky cookies in the request and in the response.
    pub(super) fn updates(
        &self,
        started: &[(Application, u64)],
        received: &[u32],
        sent: &[u32],
    ) -> Vec<Fingerprint> {
        if started.is_empty() {
            // A fingerprint is renewed with its sticky cookie.
            return sent.iter().filter_map(|scope| self.get(Application::of(*scope))).collect();
        }
        let updates = started.iter().filter_map(|&(application, hash)| {
            let is_needed = match self.compare(application, hash) {
                SessionMatch::Different => true,
                // Only a client with sticky cookies for several paths needs fingerprints.
                SessionMatch::Unknown => {
                    received.iter().chain(sent).any(|scope| !application.shares_path(*scope))
                }
                SessionMatch::Same => sent.iter().any(|scope| application.shares_path(*scope)),
            };
            is_needed.then(|| Fingerprint::new(application, hash))
        });
        updates.take(MAX_COOKIES).collect()
    }

    pub(super) fn get(&self, application: Application) -> Option<Fingerprint> {
        self.0.iter().copied().find(|known| known.path == application.path_hash())
    }
}

fn parse_hash(digits: &[u8]) -> Option<u16> {
    if digits.len() != 4 {
        return None;
    }
    u16::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}
