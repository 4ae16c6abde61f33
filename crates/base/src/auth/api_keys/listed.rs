//! The common form in which API keys and htpasswd users are compared between files.

use super::hash::KeyHash;
use crate::common::id::stable_hash;

/// One key of a keys file, or one user of an htpasswd file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedCredential<'a> {
    /// The hash of the key, or of the user's name.
    pub id: KeyHash,
    /// The user.
    pub user: &'a str,
    /// Covers the ID and the password or claims, but not the file's layout. Nodes compare sums of
    /// this value, so its derivation must never change.
    pub checksum: u64,
}

impl<'a> ListedCredential<'a> {
    /// `attributes` are names and values in any order. An empty value counts as absent.
    pub(in crate::auth) fn new<'v>(
        id: KeyHash,
        user: &'a str,
        attributes: impl IntoIterator<Item = (&'v str, &'v str)>,
    ) -> Self {
        let mut checksum = 0_u64;
        for (name, value) in attributes.into_iter().filter(|(_, value)| !value.is_empty()) {
            let salt = stable_hash(id.first_word(), name.as_bytes());
            checksum = checksum.wrapping_add(stable_hash(salt, value.as_bytes()));
        }
        ListedCredential { id, user, checksum }
    }
}
