//! `require.headers`: secrets that every request to a rule must present.

use std::fmt;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};

use crate::message::Field;

/// A header that must have one of the accepted values.
#[derive(Clone, PartialEq, Eq)]
pub struct RequiredHeader {
    name: String,
    /// Hashes all have one length, so a comparison does not reveal the length of a secret.
    hashes: Vec<Vec<u8>>,
}

impl RequiredHeader {
    /// Requires the header `name` to have one of `values`.
    pub fn new(name: &str, values: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let hashes = values.into_iter().map(|value| digest(&SHA256, value.as_ref()));
        let hashes = hashes.map(|hash| hash.as_ref().to_vec()).collect();
        RequiredHeader { name: name.to_ascii_lowercase(), hashes }
    }

    /// The lowercase name of the header.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether `fields` has the header, with an accepted value in every copy. One valid copy is not
    /// enough, because a single request could then try many guesses.
    pub fn is_satisfied_by(&self, fields: &[Field<'_>]) -> bool {
        let copies = fields.iter().filter(|field| field.name.eq_ignore_ascii_case(&self.name));
        copies.map(|field| self.accepts(field.value)).reduce(|a, b| a & b).unwrap_or(false)
    }

    /// Whether every request that satisfies this header also satisfies `required`.
    pub fn implies(&self, required: &RequiredHeader) -> bool {
        self.name == required.name && self.hashes.iter().all(|hash| required.hashes.contains(hash))
    }

    /// Whether `value` is one of the secrets. All of them are compared, so that the time does not
    /// reveal which one matched.
    fn accepts(&self, value: &[u8]) -> bool {
        let hash = digest(&SHA256, value);
        let results = self.hashes.iter().map(|known| verify_slices_are_equal(known, hash.as_ref()));
        results.fold(false, |is_accepted, result| is_accepted | result.is_ok())
    }
}

impl fmt::Debug for RequiredHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequiredHeader").field("name", &self.name).finish_non_exhaustive()
    }
}
