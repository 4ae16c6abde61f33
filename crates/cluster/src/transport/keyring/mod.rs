//! The cluster's keyring: a list of keys, and a salt that persists across key rotations. The first
//! (primary) key encrypts, and every key decrypts.
//!
//! ```text
//!   salt 00112233445566778899aabbccddeeff
//!   key 2 <64 hexadecimal digits>          ← encrypts
//!   key 1 <64 hexadecimal digits>          ← still decrypts
//!   # retired 9 <64 hexadecimal digits>    ← decrypts only cookies
//!   # retired-at 9 1790000000              ← limits how long it decrypts sessions
//!   # history <16 hexadecimal digits> 1    ← identifies a retired key
//! ```
//!
//! Rotation has three steps: install a new key after the old key, make it primary by moving it to
//! the front, and remove the old key. Each step must complete on every node before the next starts.
//! No datagram is lost, because every node can always decrypt what any node encrypts.

pub mod file;
mod retirements;
pub mod rotated;
mod secret;

use std::collections::BTreeMap;
use std::fmt;
use std::num::NonZeroU8;

use aws_lc_rs::hkdf::{HKDF_SHA256, Prk, Salt};
use tidegate_base::common::hex::{hex, parse_hex};
use tidegate_base::common::id::stable_hash;

pub use self::retirements::Retirements;
use self::retirements::{Fingerprint, Version};
pub use self::secret::SecretError;

/// Identifies a key on the wire, where 0 means plaintext.
pub type KeyId = NonZeroU8;

/// Maximum keys in a keyring. Rotation normally needs only two or three.
pub const MAX_KEYS: usize = 16;

const SECRET_LEN: usize = 32;
const SALT_LEN: usize = 16;
/// Starts the salt of a cluster that began without keys. The mark is part of the salt because every
/// version preserves the salt, in rotations, invitations and backups.
const KEEP_USAGE_MARK: &[u8; 8] = b"keep-use";
/// The HKDF label of sticky cookies. A test of the rotation checks that the data plane agrees.
const COOKIE_LABEL: &[u8] = b"tidegate sticky cookie 1";

/// One key of the cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// The key's ID.
    pub id: KeyId,
    secret: [u8; SECRET_LEN],
}

impl Key {
    /// Creates a key from 32 random bytes.
    pub fn new(id: KeyId, secret: [u8; SECRET_LEN]) -> Self {
        Key { id, secret }
    }

    /// The root of all derived keys (HKDF-Extract, RFC 5869).
    pub fn root(&self) -> Prk {
        Salt::new(HKDF_SHA256, b"tidegate").extract(&self.secret)
    }

    /// Returns 8 hex digits that let operators check whether two files contain the same key. They
    /// do not reveal the key.
    pub fn fingerprint(&self) -> String {
        hex(&self.derive::<4>(b"fingerprint"))
    }

    /// Returns the ID and the fingerprint, such as `2:1a2b3c4d`.
    pub fn summary(&self) -> String {
        format!("{}:{}", self.id, self.fingerprint())
    }

    fn cookie_secret(&self) -> [u8; SECRET_LEN] {
        self.derive(COOKIE_LABEL)
    }

    fn derive<const N: usize>(&self, label: &[u8]) -> [u8; N] {
        expand(&self.root(), label)
    }
}

/// HKDF-Expand (RFC 5869).
fn expand<const N: usize>(root: &Prk, label: &[u8]) -> [u8; N] {
    let mut output = [0; N];
    root.expand(&[label], OutputLen(N))
        .and_then(|okm| okm.fill(&mut output))
        .expect("HKDF gives up to 8160 bytes");
    output
}

struct OutputLen(usize);

impl aws_lc_rs::hkdf::KeyType for OutputLen {
    fn len(&self) -> usize {
        self.0
    }
}

/// Never shows the key itself.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({}, {})", self.id, self.fingerprint())
    }
}

/// The keys and the salt of a cluster. There is always a primary key.
#[derive(Clone, PartialEq, Eq)]
pub struct Keyring {
    salt: [u8; SALT_LEN],
    primary: Key,
    secondary: Vec<Key>,
    retired: Vec<(KeyId, [u8; SECRET_LEN])>,
    /// When the newest retired key with each ID was retired, in Unix seconds.
    retired_at: BTreeMap<KeyId, u64>,
    retirements: Retirements,
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.keys()).finish()
    }
}

/// An error in parsing or changing a keyring.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// A line of the file is invalid.
    #[error("line {line}: {what}; {SYNTAX_HINT}")]
    InvalidLine {
        /// The line number, starting at 1.
        line: usize,
        /// Description of the error.
        what: &'static str,
    },
    /// The file has no key.
    #[error("the file has no key; create a key file with `tidegate keys generate`")]
    NoKey,
    /// The file has no salt.
    #[error("the file has no salt; create a key file with `tidegate keys generate`")]
    NoSalt,
    /// Two keys have the same ID.
    #[error("key {0} appears twice; remove one of them")]
    DuplicateKey(KeyId),
    /// The maximum number of keys would be exceeded.
    #[error("a key file can hold at most {MAX_KEYS} keys; remove unused keys")]
    Full,
    /// No key has this ID.
    #[error("there is no key {0}; run `tidegate keys list` to see the installed keys")]
    UnknownKey(KeyId),
    /// The primary key cannot be removed.
    #[error(
        "key {0} is the primary encryption key; first run `tidegate keys use` with \
         another key on every node"
    )]
    PrimaryKeyInUse(KeyId),
    /// The keyring belongs to another cluster.
    #[error("the salt differs, so these keys belong to another cluster")]
    SaltMismatch,
}

const SYNTAX_HINT: &str = "expected `salt` followed by 32 hex digits, `key` followed by an ID from 1 to \
     255 and 64 hex digits, or a `#` comment";

impl Keyring {
    /// Creates a keyring with one key.
    pub fn new(salt: [u8; SALT_LEN], primary: Key) -> Self {
        Keyring {
            salt,
            primary,
            secondary: Vec::new(),
            retired: Vec::new(),
            retired_at: BTreeMap::new(),
            retirements: Retirements::default(),
        }
    }

    /// Creates a keyring for a cluster that has had no keys so far. Its nodes go on hashing clients
    /// as they did, so the usage of rate limits stays valid.
    pub fn keeping_usage(mut salt: [u8; SALT_LEN], primary: Key) -> Self {
        salt[..KEEP_USAGE_MARK.len()].copy_from_slice(KEEP_USAGE_MARK);
        Keyring::new(salt, primary)
    }

    /// Returns the primary key.
    pub fn primary(&self) -> &Key {
        &self.primary
    }

    /// Returns all keys, primary key first.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        std::iter::once(&self.primary).chain(&self.secondary)
    }

    /// Returns the ID and HKDF root of every key, primary key first.
    pub fn roots(&self) -> impl Iterator<Item = (KeyId, Prk)> {
        self.keys().map(|key| (key.id, key.root()))
    }

    /// Returns the key with the given ID.
    pub fn key(&self, id: KeyId) -> Option<&Key> {
        self.keys().find(|key| key.id == id)
    }

    /// Returns all key IDs, primary key first.
    pub fn ids(&self) -> Vec<u8> {
        self.keys().map(|key| key.id.get()).collect()
    }

    /// Returns the [`Key::summary`] of every key, primary key first. Nodes store and exchange this
    /// text, so its format must not change.
    pub fn summary(&self) -> String {
        self.keys().map(Key::summary).collect::<Vec<_>>().join(" ")
    }

    /// Returns the sticky cookie secrets of up to [`MAX_KEYS`] retired keys, newest first.
    pub fn retired(&self) -> &[(KeyId, [u8; SECRET_LEN])] {
        &self.retired
    }

    /// Returns the secrets that decrypt sign-in sessions, primary key first. A retired secret comes
    /// with the time of its retirement in Unix seconds, and is omitted if that time is unknown.
    pub fn session_secrets(&self) -> Vec<([u8; SECRET_LEN], Option<u64>)> {
        let mut secrets = Vec::from_iter(self.keys().map(|key| (key.cookie_secret(), None)));
        let mut times = self.retired_at.clone();
        for (id, secret) in &self.retired {
            if let Some(time) = times.remove(id) {
                secrets.push((*secret, Some(time)));
            }
        }
        secrets
    }

    /// Returns the fingerprints of the retired keys.
    pub fn retirements(&self) -> &Retirements {
        &self.retirements
    }

    /// Adds the retirements that another keyring of this cluster has recorded.
    pub fn merge_retirements(&mut self, other: &Retirements) {
        self.retirements.merge(other);
    }

    /// Allows nodes to encrypt with the primary key again. Returns whether that key was retired.
    pub fn reinstate_primary(&mut self) -> bool {
        let was_retired = self.version_of(&self.primary).is_retired();
        self.retirements.set_retired(Fingerprint::of(&self.primary.cookie_secret()), false);
        was_retired
    }

    fn version_of(&self, key: &Key) -> Version {
        self.retirements.version(Fingerprint::of(&key.cookie_secret()))
    }

    /// Returns a hash of the salt. It is the same on every node and across rotations.
    pub fn salt(&self) -> u64 {
        stable_hash(0, &self.salt)
    }

    /// Returns the salt for hashing clients, or `None` for a keyring from
    /// [`Keyring::keeping_usage`].
    pub fn client_salt(&self) -> Option<u64> {
        if self.salt.starts_with(KEEP_USAGE_MARK) { None } else { Some(self.salt()) }
    }

    /// The salt itself, which identifies the cluster.
    pub(crate) fn salt_bytes(&self) -> &[u8] {
        &self.salt
    }

    /// Whether `other` belongs to the same cluster, so that its keys may replace these keys.
    pub fn is_same_cluster(&self, other: &Keyring) -> bool {
        self.salt == other.salt
    }

    /// Returns the ID after the highest one in use or, once 255 is taken, the lowest unused ID.
    pub fn next_free_id(&self) -> Option<KeyId> {
        let highest = self.keys().map(|key| key.id).max().unwrap_or(KeyId::MIN);
        let is_free = |id: &KeyId| self.key(*id).is_none();
        highest.checked_add(1).or_else(|| (1..=u8::MAX).filter_map(KeyId::new).find(is_free))
    }

    /// Rotation step 1: adds a key that is used only for decryption.
    ///
    /// # Errors
    /// The ID is already in use, or the keyring is full.
    pub fn install(&mut self, key: Key) -> Result<(), KeyringError> {
        if self.key(key.id).is_some() {
            return Err(KeyringError::DuplicateKey(key.id));
        }
        if 1 + self.secondary.len() >= MAX_KEYS {
            return Err(KeyringError::Full);
        }
        self.secondary.push(key);
        Ok(())
    }

    /// Rotation step 2: makes a key primary. The previous primary key still decrypts.
    ///
    /// # Errors
    /// There is no such key.
    pub fn set_primary(&mut self, id: KeyId) -> Result<(), KeyringError> {
        if self.primary.id == id {
            return Ok(());
        }
        let index = self.secondary.iter().position(|key| key.id == id);
        let key = self.secondary.remove(index.ok_or(KeyringError::UnknownKey(id))?);
        let previous = std::mem::replace(&mut self.primary, key);
        self.secondary.insert(0, previous);
        Ok(())
    }

    /// Rotation step 3: removes a key. Also drops the retired secrets, which may have leaked with it.
    ///
    /// # Errors
    /// There is no such key, or it is the primary key.
    pub fn remove(&mut self, id: KeyId) -> Result<(), KeyringError> {
        self.take_secondary(id)?;
        self.retired.clear();
        self.retired_at.clear();
        Ok(())
    }

    /// Removes a key, and remembers its fingerprint. If the key was `used_until` a time in Unix
    /// seconds, its cookie secret is kept too, which cannot decrypt recorded gossip.
    ///
    /// # Errors
    /// There is no such key, or it is the primary key.
    pub fn retire(&mut self, id: KeyId, used_until: Option<u64>) -> Result<(), KeyringError> {
        let secret = self.take_secondary(id)?.cookie_secret();
        self.retirements.set_retired(Fingerprint::of(&secret), true);
        if let Some(time) = used_until {
            self.retired.insert(0, (id, secret));
            self.retired.truncate(MAX_KEYS);
            self.retired_at.insert(id, time);
            self.retired_at.retain(|id, _| self.retired.iter().any(|(kept, _)| kept == id));
        }
        Ok(())
    }

    fn take_secondary(&mut self, id: KeyId) -> Result<Key, KeyringError> {
        if self.primary.id == id {
            return Err(KeyringError::PrimaryKeyInUse(id));
        }
        let index = self.secondary.iter().position(|key| key.id == id);
        Ok(self.secondary.remove(index.ok_or(KeyringError::UnknownKey(id))?))
    }

    /// Appends the keys of `other` that this keyring lacks, and returns their IDs.
    ///
    /// # Errors
    /// `other` belongs to another cluster, two different keys share an ID, or the keyring is full.
    pub fn install_all(&mut self, other: &Keyring) -> Result<Vec<KeyId>, KeyringError> {
        if !self.is_same_cluster(other) {
            return Err(KeyringError::SaltMismatch);
        }
        let mut new_keys = Vec::new();
        for key in other.keys().filter(|key| !self.keys().any(|existing| existing == *key)) {
            new_keys.push(key.clone());
        }
        for key in &new_keys {
            self.install(key.clone())?;
        }
        Ok(new_keys.into_iter().map(|key| key.id).collect())
    }

    /// Parses the format that [`Keyring::to_text`] writes.
    ///
    /// # Errors
    /// Returns the first error in the text.
    pub fn parse(text: &str) -> Result<Keyring, KeyringError> {
        let mut salt = None;
        let mut keys: Vec<Key> = Vec::new();
        let mut retired: Vec<(KeyId, [u8; SECRET_LEN])> = Vec::new();
        let mut retired_at = BTreeMap::new();
        let mut retirements = Retirements::default();
        for (i, line) in text.lines().enumerate() {
            let line_error = |what| KeyringError::InvalidLine { line: i + 1, what };
            let words: Vec<&str> = line.split_whitespace().collect();
            match words.as_slice() {
                [] => {}
                // These lines are comments, because an unknown line makes a key file invalid.
                ["#", "retired", id, digits] if retired.len() < MAX_KEYS => {
                    retired.extend(id.parse::<KeyId>().ok().zip(decode_hex::<SECRET_LEN>(digits)));
                }
                ["#", "retired-at", id, time] => {
                    retired_at.extend(id.parse::<KeyId>().ok().zip(time.parse::<u64>().ok()));
                }
                ["#", "history", key, version] => retirements.parse_record(key, version),
                [first, ..] if first.starts_with('#') => {}
                ["salt", _] if salt.is_some() => return Err(line_error("duplicate salt")),
                ["salt", digits] => {
                    salt = Some(decode_hex(digits).ok_or(line_error("invalid salt"))?);
                }
                ["key", id, digits] => {
                    let id = id.parse().map_err(|_| line_error("invalid key ID"))?;
                    let secret = decode_hex(digits).ok_or(line_error("malformed key"))?;
                    if keys.iter().any(|key| key.id == id) {
                        return Err(KeyringError::DuplicateKey(id));
                    }
                    keys.push(Key { id, secret });
                }
                _ => return Err(line_error("unrecognized line")),
            }
        }
        if keys.is_empty() {
            return Err(KeyringError::NoKey);
        }
        if keys.len() > MAX_KEYS {
            return Err(KeyringError::Full);
        }
        // Version 0.5.0 writes no `# history` lines.
        for (_, secret) in &retired {
            retirements.retire_if_unknown(Fingerprint::of(secret));
        }
        let primary = keys.remove(0);
        Ok(Keyring {
            salt: salt.ok_or(KeyringError::NoSalt)?,
            primary,
            secondary: keys,
            retired,
            retired_at,
            retirements,
        })
    }

    /// Returns the content of the key file, including the secret keys.
    pub fn to_text(&self) -> String {
        let mut text =
            "# Keys of a tidegate cluster: secret, and the same on every node. The first \
                        key seals, all open.\n# `tidegate keys` changes this file.\n"
                .to_owned();
        text += &format!("salt {}\n", hex(&self.salt));
        for key in self.keys() {
            text += &format!("key {} {}\n", key.id, hex(&key.secret));
        }
        for (id, secret) in &self.retired {
            text += &format!("# retired {id} {}\n", hex(secret));
        }
        for (id, time) in &self.retired_at {
            text += &format!("# retired-at {id} {time}\n");
        }
        text + &self.retirements.to_text()
    }
}

pub(crate) fn decode_hex<const N: usize>(digits: &str) -> Option<[u8; N]> {
    parse_hex(digits)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(id: u8) -> KeyId {
        KeyId::new(id).unwrap()
    }

    fn ring(keys: &[u8]) -> Keyring {
        let mut ring = Keyring::new([7; 16], Key::new(id(keys[0]), [keys[0]; 32]));
        for key in &keys[1..] {
            ring.install(Key::new(id(*key), [*key; 32])).unwrap();
        }
        ring
    }

    #[test]
    fn keyring_round_trips_through_text() {
        let ring = ring(&[3, 1, 2]);
        assert_eq!(Keyring::parse(&ring.to_text()), Ok(ring.clone()));
        assert_eq!(ring.ids(), [3, 1, 2]);
    }

    #[test]
    fn key_rotation_preserves_salt() {
        let mut ring = ring(&[1]);
        let salt = ring.salt();
        assert_eq!(ring.next_free_id(), Some(id(2)));
        ring.install(Key::new(id(2), [2; 32])).unwrap();
        assert_eq!(ring.primary().id, id(1));
        assert_eq!(ring.remove(id(1)), Err(KeyringError::PrimaryKeyInUse(id(1))));
        ring.set_primary(id(2)).unwrap();
        assert_eq!(ring.ids(), [2, 1]);
        ring.remove(id(1)).unwrap();
        assert_eq!((ring.ids(), ring.salt()), (vec![2], salt));
        assert_eq!(ring.set_primary(id(1)), Err(KeyringError::UnknownKey(id(1))));
        assert_eq!(ring.remove(id(9)), Err(KeyringError::UnknownKey(id(9))));
    }

    #[test]
    fn retired_secrets_are_bounded_and_last_until_a_key_is_removed_manually() {
        let mut ring = ring(&[1, 2]);
        for key in 3..30 {
            ring.install(Key::new(id(key), [key; 32])).unwrap();
            ring.retire(id(key), Some(key.into())).unwrap();
        }
        assert_eq!((ring.retired().len(), ring.retired()[0].0), (MAX_KEYS, id(29)));
        assert_eq!(Keyring::parse(&(ring.to_text() + "# retired in May")), Ok(ring.clone()));
        let times = |ring: &Keyring| {
            Vec::from_iter(ring.session_secrets().into_iter().map(|(_, retired_at)| retired_at))
        };
        assert_eq!(times(&ring)[..4], [None, None, Some(29), Some(28)]);
        assert_eq!(ring.retired_at.len(), MAX_KEYS);
        // A file of 0.7.0 has no times, and a secret without its time must not decrypt forever.
        let rewritten = Keyring::parse(&ring.to_text().replace("retired-at", "unknown")).unwrap();
        assert_eq!(times(&rewritten), [None, None]);
        ring.remove(id(2)).unwrap();
        assert!(ring.retired().is_empty());
        assert_eq!(times(&ring), [None]);
    }

    #[test]
    fn key_ids_are_unique_and_wrap_around() {
        let mut ring = ring(&[255, 1]);
        assert_eq!(ring.next_free_id(), Some(id(2)));
        assert_eq!(ring.install(Key::new(id(1), [9; 32])), Err(KeyringError::DuplicateKey(id(1))));
        for key in 2..16 {
            ring.install(Key::new(id(key), [key; 32])).unwrap();
        }
        assert_eq!(ring.install(Key::new(id(16), [0; 32])), Err(KeyringError::Full));
    }

    #[test]
    fn install_all_accepts_only_keys_of_same_cluster() {
        let mut local = ring(&[1]);
        assert_eq!(local.install_all(&ring(&[1, 2])), Ok(vec![id(2)]));
        assert_eq!(local.ids(), [1, 2]);
        let other = Keyring::new([8; 16], Key::new(id(3), [3; 32]));
        assert_eq!(local.install_all(&other), Err(KeyringError::SaltMismatch));
        let mut conflicting = ring(&[1]);
        conflicting.install(Key::new(id(2), [99; 32])).unwrap();
        assert_eq!(local.install_all(&conflicting), Err(KeyringError::DuplicateKey(id(2))));
    }

    #[test]
    fn parse_errors_report_cause_and_line() {
        let valid = ring(&[1]).to_text();
        let error = |text: &str| Keyring::parse(text).unwrap_err().to_string();
        assert!(error("").contains("no key"));
        assert!(error(&valid.replace("salt", "# salt")).contains("no salt"));
        assert!(error(&format!("{valid}what is this")).starts_with("line 5: "));
        assert!(error(&format!("{valid}key 0 00")).starts_with("line 5: invalid key ID"));
        assert!(error(&format!("{valid}key 2 00")).starts_with("line 5: malformed key"));
        assert!(error(&format!("{valid}key 2 é{}", "0".repeat(62))).contains("line 5"));
        assert!(error(&format!("{valid}salt 00")).contains("duplicate salt"));
        assert!(error(&valid.replace("salt 07", "salt 7")).contains("invalid salt"));
        let key = valid.lines().last().unwrap();
        assert_eq!(error(&format!("{valid}{key}")), KeyringError::DuplicateKey(id(1)).to_string());
    }

    #[test]
    fn debug_output_hides_secrets() {
        let ring = ring(&[171, 172]);
        let output = format!("{ring:?} {:?} {}", ring.primary(), ring.primary().fingerprint());
        assert!(!output.contains("abab") && !output.contains("171, 171"), "{output}");
        assert_eq!(ring.primary().fingerprint().len(), 8);
        assert_ne!(ring.primary().fingerprint(), ring.secondary[0].fingerprint());
    }
}
