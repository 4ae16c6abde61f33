//! Hashes of passwords as files hold them, and whether a password is the one.
//!
//! | begins with | is | written by |
//! | --- | --- | --- |
//! | `$2y$`, `$2b$`, `$2a$`, `$2x$` | bcrypt | `htpasswd -B` |
//! | `$argon2id$`, `$argon2i$`, `$argon2d$` | Argon2 | `argon2 … -e` |
//! | `$5$`, `$6$` | SHA-crypt | `htpasswd -2`, `-5`, `mkpasswd` |
//! | `$apr1$`, `$1$` | a thousand rounds of MD5 | `htpasswd`, `openssl passwd` |
//! | `{SHA}` | one round of SHA-1, without a salt | `htpasswd -s` |

use std::fmt;

use argon2::password_hash::PasswordVerifier as _;
use argon2::password_hash::phc;
use argon2::{Argon2, Params};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use base64ct::{Base64, Encoding as _};
use bcrypt::HashParts;

use super::md5_crypt::md5_crypt;
use super::sha_crypt::ShaCrypt;

/// About four seconds of a core.
const MOST_BCRYPT_COST: u32 = 16;
/// KiB, for each check.
const MOST_ARGON2_MEMORY: u32 = 1 << 20;
/// Some seconds of a core with that much memory.
const MOST_ARGON2_PASSES: u32 = 16;
/// A few seconds of a core.
const MOST_SHA_ROUNDS: u32 = 5_000_000;

/// Prefixes and names of schemes that crypt(3) or nginx implements and tidegate does not.
const UNSUPPORTED: &[(&str, &str)] = &[
    ("$y$", "yescrypt"),
    ("$gy$", "gost-yescrypt"),
    ("$7$", "scrypt"),
    ("$sha1$", "sha1crypt"),
    ("$md5", "SunMD5"),
    ("$3$", "NT"),
    ("{SSHA}", "salted SHA-1"),
];

/// The hash of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct PasswordHash {
    kind: Kind,
    text: Box<str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Bcrypt,
    Argon2,
    ShaCrypt,
    Md5Crypt(&'static str),
    Sha1,
}

/// Why a text is no hash that can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HashFault {
    /// Traditional DES crypt.
    #[error("DES crypt hashes are not accepted, because they ignore all but 8 characters")]
    DesCrypt,
    /// The prefix is known, but the rest is malformed.
    #[error("the password hash is truncated or malformed")]
    Damaged,
    /// One login would use too much CPU time or memory.
    #[error("verifying the password hash would take many seconds or more than 1 GiB")]
    TooSlow,
    /// Copied from a Docker Compose file, where `$` is escaped as `$$`.
    #[error("every `$` in the password hash is doubled, as in a Docker Compose label")]
    DoubledDollars,
    /// The hash is enclosed in quotes, or the whole line is.
    #[error("the password hash has quotes around it or after it")]
    Quoted,
    /// A known scheme that is not implemented.
    #[error("{0} hashes are not supported")]
    Unsupported(&'static str),
    /// Anything else.
    #[error("unsupported password hash (plaintext is not accepted)")]
    Unknown,
}

impl HashFault {
    /// How to fix it.
    pub fn hint(self) -> &'static str {
        match self {
            HashFault::TooSlow => "regenerate it with a lower cost, such as `htpasswd -B -C 10`",
            HashFault::DoubledDollars => "replace each `$$` with `$`",
            HashFault::Quoted => "remove the quotes",
            HashFault::Damaged => {
                "regenerate it with `htpasswd -B`; shells and Docker Compose remove an unquoted `$name`"
            }
            _ => "regenerate it with `htpasswd -B`",
        }
    }
}

impl PasswordHash {
    /// Reads a hash, and makes sure that it can be checked against.
    ///
    /// # Errors
    /// [`HashFault`].
    pub fn parse(text: &str) -> Result<Self, HashFault> {
        let kind = Kind::of(text)?;
        let text = &*if kind == Kind::Bcrypt { canonical_bcrypt(text) } else { text.to_owned() };
        let (sound, bearable) = match kind {
            Kind::Bcrypt => {
                let cost = text.parse::<HashParts>().ok().map(|parts| parts.get_cost());
                (cost.is_some_and(|cost| cost >= 4), cost <= Some(MOST_BCRYPT_COST))
            }
            Kind::Argon2 => {
                let hash = phc::PasswordHash::new(text).ok();
                let hash = hash.filter(|hash| hash.salt.is_some() && hash.hash.is_some());
                let params = hash.and_then(|hash| Params::try_from(&hash).ok());
                let bearable = params.as_ref().is_none_or(|params| {
                    params.m_cost() <= MOST_ARGON2_MEMORY && params.t_cost() <= MOST_ARGON2_PASSES
                });
                (params.is_some(), bearable)
            }
            Kind::ShaCrypt => {
                let rounds = ShaCrypt::parse(text).map(|hash| hash.rounds);
                (rounds.is_some(), rounds <= Some(MOST_SHA_ROUNDS))
            }
            Kind::Md5Crypt(magic) => {
                let parts = text[magic.len()..].rsplit_once('$');
                let fine = |(salt, hash): (&str, &str)| salt.len() <= 8 && hash.len() == 22;
                (parts.is_some_and(fine), true)
            }
            Kind::Sha1 => (sha1_of(text).is_some(), true),
        };
        match (sound, bearable) {
            (false, _) => Err(HashFault::Damaged),
            (true, false) => Err(HashFault::TooSlow),
            (true, true) => Ok(PasswordHash { kind, text: text.into() }),
        }
    }

    /// Whether `password` is the one. Takes from a microsecond to seconds of a core.
    pub fn is_of(&self, password: &[u8]) -> bool {
        match self.kind {
            Kind::Bcrypt => bcrypt::verify(password, &self.text).unwrap_or(false),
            Kind::Argon2 => Argon2::default().verify_password(password, &*self.text).is_ok(),
            Kind::ShaCrypt => ShaCrypt::parse(&self.text).is_some_and(|hash| hash.verify(password)),
            Kind::Md5Crypt(magic) => {
                let parts = self.text[magic.len()..].rsplit_once('$');
                parts.is_some_and(|(salt, hash)| {
                    let made = md5_crypt(password, salt.as_bytes(), magic);
                    verify_slices_are_equal(&made, hash.as_bytes()).is_ok()
                })
            }
            Kind::Sha1 => sha1_of(&self.text).is_some_and(|hash| {
                let made = digest(&SHA1_FOR_LEGACY_USE_ONLY, password);
                verify_slices_are_equal(made.as_ref(), &hash).is_ok()
            }),
        }
    }

    /// As the file has it.
    pub(super) fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Whether whoever gets the file can try millions of passwords a second.
    pub fn is_weak(&self) -> bool {
        matches!(self.kind, Kind::Md5Crypt(_) | Kind::Sha1)
    }
}

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PasswordHash({:?})", self.kind)
    }
}

impl Kind {
    fn of(text: &str) -> Result<Self, HashFault> {
        let begins = |with: &[&str]| with.iter().any(|start| text.starts_with(start));
        if begins(&["$$2", "$$apr1$$", "$$argon2", "$$1$$", "$$5$$", "$$6$$"]) {
            Err(HashFault::DoubledDollars)
        } else if text.contains(['$', '{']) && text.trim_end_matches(',').ends_with(['"', '\'']) {
            Err(HashFault::Quoted)
        } else if let Some((_, name)) = UNSUPPORTED.iter().find(|(prefix, _)| begins(&[prefix])) {
            Err(HashFault::Unsupported(name))
        } else if begins(&["$2y$", "$2b$", "$2a$", "$2x$"]) {
            Ok(Kind::Bcrypt)
        } else if begins(&["$argon2id$", "$argon2i$", "$argon2d$"]) {
            Ok(Kind::Argon2)
        } else if begins(&["$5$", "$6$"]) {
            Ok(Kind::ShaCrypt)
        } else if begins(&["$apr1$"]) {
            Ok(Kind::Md5Crypt("$apr1$"))
        } else if begins(&["$1$"]) {
            Ok(Kind::Md5Crypt("$1$"))
        } else if begins(&["{SHA}"]) {
            Ok(Kind::Sha1)
        } else if text.len() == 13
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"./".contains(&b))
        {
            Err(HashFault::DesCrypt)
        } else {
            Err(HashFault::Unknown)
        }
    }
}

/// Clears the four unused bits in the last character of the salt. crypt(3) ignores them, whereas
/// the library requires them to be zero.
fn canonical_bcrypt(text: &str) -> String {
    const ALPHABET: &str = "./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    const LAST_OF_SALT: std::ops::Range<usize> = 28..29;
    let mut canonical = text.to_owned();
    if let Some(value) = text.get(LAST_OF_SALT).and_then(|last| ALPHABET.find(last)) {
        canonical.replace_range(LAST_OF_SALT, &ALPHABET[value & 0x30..][..1]);
    }
    canonical
}

fn sha1_of(text: &str) -> Option<Vec<u8>> {
    let hash = Base64::decode_vec(text.strip_prefix("{SHA}")?).ok()?;
    (hash.len() == 20).then_some(hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each of `secret`, made by `htpasswd` 2.4, `openssl passwd` 3.0 and the `argon2` program.
    const OF_SECRET: &[&str] = &[
        "$2y$05$ZFIUaeNmdKoVqKJ8OAckKOf78W0m47df7TmhCG.UyH5.h2SmNSiZq",
        "$apr1$TPJZfxPy$raeEsv2c1I3enWVb36w9S0",
        "$1$abcdefgh$cHJi5PXp/ki/ktXzqlk6I1",
        "$5$m8mcKoScNd45L5o6$sgzmEpeNoXhEaR3DpGDs3SgORxTLj3xO5z.yg8Of1SB",
        "$6$vqSb8IMXiQW.o8E1$hHlyXwNDyc6ANAPtridmuyP0NUAcKiyfB0ihBkks3NEfBtruuGJoIHtCfb2OS7ID4OF/118zH4ipiolA9wDib/",
        "{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ=",
        "$argon2id$v=19$m=4096,t=3,p=1$c29tZXNhbHQ$JSTtCfuzyWAVVZF1mjNyip+A7CCi5xkKhBoPdXSPbqs",
    ];

    #[test]
    fn every_kind_knows_its_password_and_no_other() {
        for text in OF_SECRET {
            let hash = PasswordHash::parse(text).unwrap_or_else(|fault| panic!("{text}: {fault}"));
            assert!(hash.is_of(b"secret"), "{text}");
            for other in [&b""[..], b"secre", b"secrets", b"Secret", b"secret\0"] {
                assert!(!hash.is_of(other), "{text}: {other:?}");
            }
            assert!(!format!("{hash:?}").contains(&text[text.len() - 8..]));
        }
    }

    /// Generated by libxcrypt 4.4, except where noted.
    #[test]
    fn any_salt_is_accepted() {
        for text in [
            "$1$$ysVNzQc4CTMkp5daOdZ.3/",
            "$1$a_b@#$W/RyHEgDjqdU5GS8HQ2my0",
            "$5$$o1w7HPzHt8gHmL5zUzDkRqt6Az.BjDfkvuDNNLWnXx5",
            "$5$a_b#c,d%$K9bR6bbCyvFqyhRIzahSOA4RnTNNasxKOgW/2hiwL8A",
            "$5$rounds=1000$rounds=2000$Gle0B5qnYHXpW.SlrflZOZPMaUonZLPkE0yjFJ7MJX3",
            "$6$a_b=c@d~$WypqpWu7Ab0hRlJ.26GJTvruYXjRlUxVLBCH01epi4trBuM/kR6cKDOXTzBq1w7kj.3DPWCS6TjMgbDfxtcKo.",
            "$6$rounds=1000$$ItXvd09GbF48UthMn1jgF27i.UiFK6lQrMQFgQ..At.nPPv1mKG8frk6rDmddXVUHVAV.2.X7lBqxtKoTwrXx0",
            "$2x$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            // With the salt as it was passed to crypt(3).
            "$2y$04$abcdefghijklmnopqrstuv2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW",
            // Generated by `openssl passwd`.
            "$5$ä!*\\;$8fi8Mo/v1BstpzlA5SsQvSM6BKnJa5tpHsZGltXSbjA",
            "$apr1$a$b$xDGSQ1za.QyW8rw2bpgLP0",
            "$apr1$ä b!$O0pVV37hmOU0bRWLOs.R3/",
        ] {
            let hash = PasswordHash::parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert!(hash.is_of(b"secret") && !hash.is_of(b"Secret"), "{text}");
        }
    }

    #[test]
    fn long_and_empty_passwords_have_their_hash_as_well() {
        for (password, text) in [
            ("", "$apr1$empty$2xqo3.Kvhs0trRzrejcx41"),
            (
                "a password that is longer than one block of sixteen bytes",
                "$apr1$longlong$42crRvDv7VzPOYZHeSNC50",
            ),
        ] {
            assert!(PasswordHash::parse(text).unwrap().is_of(password.as_bytes()), "{text}");
        }
    }

    #[test]
    fn what_cannot_be_checked_against_is_refused_with_the_cause() {
        let bcrypt = OF_SECRET[0];
        for (text, fault) in [
            ("secret", HashFault::Unknown),
            ("", HashFault::Unknown),
            ("rqXexS6ZhobKA", HashFault::DesCrypt),
            ("{SSHA}5en6G6MezRroT3XKqkdPOmY/BfQ=", HashFault::Unsupported("salted SHA-1")),
            ("$y$j9T$abcdefgh$IUWJt2doU4Kf6E", HashFault::Unsupported("yescrypt")),
            (&bcrypt.replace('$', "$$"), HashFault::DoubledDollars),
            (&OF_SECRET[1].replace('$', "$$"), HashFault::DoubledDollars),
            (&format!("'{bcrypt}'"), HashFault::Quoted),
            ("{SHA}5en6G6MezRro", HashFault::Damaged),
            ("$apr1$lZL6V/ci$eIMz/iKDkbtys/uU7LEK", HashFault::Damaged),
            ("$6$salt$short", HashFault::Damaged),
            ("$argon2id$v=19$m=4096,t=3,p=1$c29tZXNhbHQ", HashFault::Damaged),
            (&bcrypt[..59], HashFault::Damaged),
            (&bcrypt.replacen("$05$", "$03$", 1), HashFault::Damaged),
            (&bcrypt.replacen("$05$", "$17$", 1), HashFault::TooSlow),
            (&OF_SECRET[6].replacen("m=4096", "m=9999999", 1), HashFault::TooSlow),
            (&OF_SECRET[4].replacen("$6$", "$6$rounds=99999999$", 1), HashFault::TooSlow),
        ] {
            assert_eq!(PasswordHash::parse(text), Err(fault), "{text}");
        }
    }
}
