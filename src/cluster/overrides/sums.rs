//! Hash sums that let nodes compare their overrides cheaply. Nodes running different versions
//! compare these sums, so the hash of an override must never change. A kind of override that a
//! released version does not know needs separate sums.

use super::entry::{Override, OverrideKey};
use crate::base::id::stable_hash;
use crate::cluster::wire::overrides::OverridesDigest;
use crate::crdt::Register;

/// Number of buckets that two nodes compare individually.
const PARTS: usize = 256;

/// Digest of all overrides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// Number of overrides.
    pub count: u32,
    /// Sum of the hashes of all overrides.
    pub hash: u64,
}

impl Digest {
    /// Whether a peer's digest is the same.
    pub fn matches(self, digest: OverridesDigest) -> bool {
        (self.count, self.hash) == (digest.count, digest.hash)
    }
}

/// Order-independent sums over the overrides, in total and per bucket.
#[derive(Clone, Debug)]
pub(super) struct Sums {
    all: Digest,
    parts: [u32; PARTS],
}

/// One register's contribution to the sums.
#[derive(Clone, Copy, Debug)]
pub(super) struct Weight {
    hash: u64,
    part: usize,
}

impl Weight {
    pub(super) fn of(key: &OverrideKey, register: &Register<Override>) -> Weight {
        let writer = register.writer.node.0 ^ register.writer.boot.bits().rotate_left(32);
        let hash = stable_hash(hash_of_key(key) ^ writer, &register.version.to_be_bytes());
        Weight { hash, part: part(key) }
    }
}

impl Sums {
    pub(super) const ZERO: Sums = Sums { all: Digest { count: 0, hash: 0 }, parts: [0; PARTS] };

    pub(super) fn add(&mut self, Weight { hash, part }: Weight) {
        self.all.count += 1;
        self.all.hash = self.all.hash.wrapping_add(hash);
        self.parts[part] = self.parts[part].wrapping_add(hash as u32);
    }

    pub(super) fn remove(&mut self, Weight { hash, part }: Weight) {
        self.all.count -= 1;
        self.all.hash = self.all.hash.wrapping_sub(hash);
        self.parts[part] = self.parts[part].wrapping_sub(hash as u32);
    }

    pub(super) fn digest(&self) -> Digest {
        self.all
    }

    /// Encodes the bucket sums for other nodes.
    pub(super) fn bytes(&self) -> Vec<u8> {
        self.parts.iter().flat_map(|sum| sum.to_be_bytes()).collect()
    }

    /// Returns the bucket of `key` if its sum differs from the sum in `theirs`.
    pub(super) fn differing(&self, theirs: &[u8], key: &OverrideKey) -> Option<usize> {
        let part = part(key);
        let (sums, _) = theirs.as_chunks::<4>();
        let theirs = sums.get(part).filter(|_| sums.len() == PARTS)?;
        (*theirs != self.parts[part].to_be_bytes()).then_some(part)
    }
}

fn part(key: &OverrideKey) -> usize {
    (hash_of_key(key) % PARTS as u64) as usize
}

fn hash_of_key(key: &OverrideKey) -> u64 {
    match key {
        // There may be many bans, so hash the address bytes without formatting them.
        OverrideKey::Client(network) => match network {
            ipnet::IpNet::V4(net) => stable_hash(net.prefix_len().into(), &net.addr().octets()),
            ipnet::IpNet::V6(net) => stable_hash(net.prefix_len().into(), &net.addr().octets()),
        },
        OverrideKey::Drain(_) | OverrideKey::Backend(_) => {
            stable_hash(1 << 32, key.to_string().as_bytes())
        }
    }
}
