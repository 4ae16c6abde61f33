//! Stateless TLS session tickets.
//!
//! ```text
//! | secret ID (16) | nonce (12) | encrypted session | tag (16) |
//! ```
//!
//! The secrets are supplied externally and rotate at run time. All workers share one set. Each
//! resumption context derives its own keys from them with HKDF. With a single key, a session from a
//! rule without client authentication could be resumed on a rule that requires it.
//!
//! The cipher is AES-256-GCM-SIV because all nodes generate random nonces. A nonce collision
//! reveals only whether two sessions are identical.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hkdf::{HKDF_SHA256, KeyType, Prk, Salt};
use aws_lc_rs::rand;
use rustls::server::ProducesTickets;
use zeroize::{Zeroize as _, ZeroizeOnDrop};

use crate::client_hello::LARGEST_HELLO;
use tidegate_base::common::hex;

/// The lifetime of a ticket. A secret encrypts tickets for this long, and then only decrypts them
/// for the same time again.
pub const TICKET_LIFETIME: Duration = Duration::from_secs(6 * 3600);
/// Maximum ticket size in bytes. A ticket contains the client's certificate chain and must fit into
/// a ClientHello, so a client with a larger chain gets no ticket.
pub const MOST_TICKET: usize = LARGEST_HELLO - HELLO_OVERHEAD;
/// Space reserved for the rest of the ClientHello. It needs about 2 KiB, mostly for a post-quantum
/// key share.
const HELLO_OVERHEAD: usize = 4 << 10;

/// HKDF labels, which keep the values derived for different purposes independent.
const KEY_LABEL: &[u8] = b"tidegate ticket 1";
const ID_LABEL: &[u8] = b"tidegate ticket name 1";
const ID_LEN: usize = 16;
const TAG_LEN: usize = 16;

/// A random secret from which ticket keys are derived. It is zeroized on drop and never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct TicketSecret {
    /// The identifier that tickets carry. It is derived from the other fields and does not reveal
    /// them.
    pub id: [u8; ID_LEN],
    /// The period in which it encrypts tickets, in units of [`TICKET_LIFETIME`] since the Unix
    /// epoch.
    pub epoch: u64,
    /// The key material.
    pub secret: [u8; 32],
}

impl TicketSecret {
    /// Creates a secret from 32 random bytes. The same inputs give the same ID on every node.
    pub fn new(epoch: u64, secret: [u8; 32]) -> TicketSecret {
        let mut id = [0; ID_LEN];
        let filled = extract_prk(&secret)
            .expand(&[ID_LABEL, &epoch.to_be_bytes()], IdLength)
            .map(|okm| okm.fill(&mut id));
        // 16 bytes is well within the HKDF output limit.
        debug_assert!(matches!(filled, Ok(Ok(()))));
        TicketSecret { id, epoch, secret }
    }
}

struct IdLength;

impl KeyType for IdLength {
    fn len(&self) -> usize {
        ID_LEN
    }
}

impl fmt::Debug for TicketSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TicketSecret({}, epoch {})", hex(&self.id[..4]), self.epoch)
    }
}

impl Drop for TicketSecret {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

impl ZeroizeOnDrop for TicketSecret {}

/// The ticket secrets in use at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TicketSet {
    /// All secrets that can decrypt tickets.
    pub secrets: Vec<TicketSecret>,
    /// The ID of the secret that encrypts new tickets. `None` disables tickets.
    pub sealing: Option<[u8; ID_LEN]>,
    /// When this node started to encrypt with that secret, in Unix milliseconds.
    pub since_ms: u64,
    /// Whether other nodes have the secrets and can therefore resume the same sessions.
    pub shared: bool,
}

/// The ticket secrets of a node, shared by all rules and workers.
#[derive(Debug, Default)]
pub struct TicketKeys {
    set: ArcSwap<TicketSet>,
}

impl TicketKeys {
    /// Creates an empty set. No tickets are issued until secrets are published.
    pub fn new() -> Arc<TicketKeys> {
        Arc::default()
    }

    /// Atomically replaces the secrets for all ticketers.
    pub fn publish(&self, set: TicketSet) {
        // Skip an unchanged set, so that ticketers keep their derived keys.
        if **self.set.load() != set {
            self.set.store(Arc::new(set));
        }
    }

    /// Returns the most recently published secrets.
    pub fn current(&self) -> Arc<TicketSet> {
        self.set.load_full()
    }

    /// Returns a ticketer whose tickets are valid only in `context`. The context must include
    /// everything that decides whether a session may be resumed: the rule's name, client CAs and
    /// authorization. Nodes that share secrets derive the same keys for the same context.
    pub fn ticketer(self: &Arc<Self>, context: &[u8]) -> Arc<dyn ProducesTickets> {
        let derived = ArcSwap::from_pointee(DerivedKeys::new(self.current(), context));
        Arc::new(Ticketer { keys: Arc::clone(self), context: context.into(), derived })
    }
}

/// Encrypts and decrypts the tickets of one context.
struct Ticketer {
    keys: Arc<TicketKeys>,
    context: Box<[u8]>,
    /// Derived once per published set, not per handshake.
    derived: ArcSwap<DerivedKeys>,
}

/// The keys derived from one set of secrets for one context.
struct DerivedKeys {
    set: Arc<TicketSet>,
    /// Each key with the ID of its secret.
    keys: Vec<([u8; ID_LEN], LessSafeKey)>,
}

impl DerivedKeys {
    fn new(set: Arc<TicketSet>, context: &[u8]) -> DerivedKeys {
        let key = |secret: &TicketSecret| (secret.id, derive_key(&secret.secret, context));
        let keys = set.secrets.iter().map(key).collect();
        DerivedKeys { set, keys }
    }

    fn key(&self, id: [u8; ID_LEN]) -> Option<&LessSafeKey> {
        self.keys.iter().find(|(key_id, _)| *key_id == id).map(|(_, key)| key)
    }
}

/// The HKDF-Extract step: derives a pseudorandom key (PRK) from `secret`.
fn extract_prk(secret: &[u8; 32]) -> Prk {
    Salt::new(HKDF_SHA256, b"tidegate").extract(secret)
}

fn derive_key(secret: &[u8; 32], context: &[u8]) -> LessSafeKey {
    let info = [KEY_LABEL, context];
    let prk = extract_prk(secret);
    let key = prk.expand(&info, &AES_256_GCM_SIV).expect("HKDF gives up to 8160 bytes");
    LessSafeKey::new(UnboundKey::from(key))
}

impl Ticketer {
    /// Returns the ticket keys for this context, deriving them again if the secrets have rotated.
    fn current_keys(&self) -> Arc<DerivedKeys> {
        let set = self.keys.set.load();
        let derived = self.derived.load();
        if Arc::ptr_eq(&derived.set, &set) {
            return Arc::clone(&derived);
        }
        // Two workers may race here, but they derive identical keys.
        let derived = Arc::new(DerivedKeys::new(Arc::clone(&set), &self.context));
        self.derived.store(Arc::clone(&derived));
        derived
    }
}

impl ProducesTickets for Ticketer {
    fn enabled(&self) -> bool {
        self.keys.set.load().sealing.is_some()
    }

    fn lifetime(&self) -> u32 {
        TICKET_LIFETIME.as_secs() as u32
    }

    /// Builds a ticket: secret ID, random nonce, encrypted session and tag. Returns `None` if the
    /// session is too large or no secret is selected for encryption (`sealing`).
    fn encrypt(&self, plaintext: &[u8]) -> Option<Vec<u8>> {
        if plaintext.len() > MOST_TICKET - ID_LEN - NONCE_LEN - TAG_LEN {
            return None;
        }
        let derived = self.current_keys();
        let id = derived.set.sealing?;
        let key = derived.key(id)?;
        let mut nonce = [0; NONCE_LEN];
        rand::fill(&mut nonce).ok()?;
        let mut ticket = Vec::with_capacity(ID_LEN + NONCE_LEN + plaintext.len() + TAG_LEN);
        ticket.extend_from_slice(&id);
        ticket.extend_from_slice(&nonce);
        ticket.extend_from_slice(plaintext);
        let nonce = Nonce::assume_unique_for_key(nonce);
        let payload = &mut ticket[ID_LEN + NONCE_LEN..];
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(id), payload).ok()?;
        ticket.extend_from_slice(tag.as_ref());
        Some(ticket)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        if ticket.len() > MOST_TICKET {
            return None;
        }
        let (id, rest) = ticket.split_first_chunk::<ID_LEN>()?;
        let (nonce, payload) = rest.split_first_chunk::<NONCE_LEN>()?;
        let derived = self.current_keys();
        let key = derived.key(*id)?;
        let mut plaintext = payload.to_vec();
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = key.open_in_place(nonce, Aad::from(id), &mut plaintext).ok()?.len();
        plaintext.truncate(length);
        Some(plaintext)
    }
}

impl fmt::Debug for Ticketer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Ticketer").field(&self.keys.current()).finish()
    }
}

#[cfg(test)]
mod tests;
