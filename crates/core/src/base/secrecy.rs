//! Heuristics that recognize credentials by their name or appearance, so that they can be masked.
//! When in doubt, a value is treated as secret.

/// Substrings of header and parameter names that indicate a credential.
const SECRET_NAME_PARTS: &[&str] = &[
    "auth",
    "cookie",
    "credential",
    "jwt",
    "key",
    "nonce",
    "otp",
    "pass",
    "pwd",
    "secret",
    "session",
    "sid",
    "signature",
    "ticket",
    "token",
];
/// Words in names that indicate an identity or location, which is not a credential.
const IDENTITY_WORDS: &[&str] = &[
    "account",
    "agent",
    "app",
    "application",
    "city",
    "client",
    "company",
    "country",
    "customer",
    "environment",
    "for",
    "forwarded",
    "host",
    "ip",
    "language",
    "org",
    "organisation",
    "organization",
    "origin",
    "partner",
    "plan",
    "project",
    "region",
    "service",
    "site",
    "team",
    "tenant",
    "tier",
    "user",
    "zone",
];
/// Minimum length at which a random-looking token is treated as a secret.
const MIN_RANDOM_LEN: usize = 20;
/// Names with abbreviations, such as `X-RateLimit-ID`, change their case less often.
const MIN_CASE_CHANGES: usize = 7;

/// Whether a header or parameter called `name` may contain a credential, as `Authorization`,
/// `X-Api-Key` and `access_token` do.
pub fn names_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    SECRET_NAME_PARTS.iter().any(|part| name.contains(part))
}

/// Whether a header or parameter called `name` contains only an identity or location, as `X-Tenant`
/// and `User-Agent` do.
pub fn names_subject(name: &str) -> bool {
    let is_identity_word =
        |word: &str| IDENTITY_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known));
    !names_secret(name) && name.split(['-', '_']).any(is_identity_word)
}

/// Whether `value` looks like a credential: it starts with an authentication scheme or contains a
/// long random token.
pub fn looks_secret(value: &str) -> bool {
    let (first, rest) = value.split_once(' ').unwrap_or((value, ""));
    names_scheme(first) && !rest.trim().is_empty()
        || value.split([' ', ',', ';', '=', '&']).any(looks_random)
}

/// Whether `word` is an authentication scheme such as `Bearer`.
pub fn names_scheme(word: &str) -> bool {
    ["basic", "bearer", "digest", "negotiate", "token", "apikey"]
        .iter()
        .any(|scheme| word.eq_ignore_ascii_case(scheme))
}

fn looks_random(word: &str) -> bool {
    word.len() >= MIN_RANDOM_LEN && (mixes_digits(word) || mixes_cases(word))
}

/// Whether the case of the letters in `word` varies more than in capitalized words. This recognizes
/// random tokens that have punctuation or few digits.
fn mixes_cases(word: &str) -> bool {
    let cases =
        || word.bytes().filter(u8::is_ascii_alphabetic).map(|byte| byte.is_ascii_uppercase());
    let (letters, capitals) = (cases().count(), cases().filter(|is_capital| *is_capital).count());
    let changes = cases().zip(cases().skip(1)).filter(|(left, right)| left != right).count();
    capitals * 4 >= letters && changes * 4 >= letters && changes >= MIN_CASE_CHANGES
}

/// Whether `word` is a mix of letters and digits in the base64 alphabets, and is not a path.
fn mixes_digits(word: &str) -> bool {
    let is_token_char = |byte: u8| byte.is_ascii_alphanumeric() || b"+/_-".contains(&byte);
    let count_of = |kind: fn(&u8) -> bool| word.as_bytes().iter().filter(|byte| kind(byte)).count();
    word.bytes().all(is_token_char)
        && count_of(u8::is_ascii_digit) >= 3
        && count_of(u8::is_ascii_alphabetic) >= 3
        && !word.starts_with('/')
}

#[cfg(test)]
mod tests {
    use base64ct::{Base64, Encoding as _};
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn names_are_classified_as_secret_or_identifying() {
        for name in ["Authorization", "X-Api-Key", "cookie", "X-User-Token", "session_id", "apikey"]
        {
            assert!(names_secret(name) && !names_subject(name), "{name}");
        }
        for name in ["X-Tenant", "user-agent", "X-Forwarded-For", "x_customer_id"] {
            assert!(names_subject(name), "{name}");
        }
        // A name can be in neither category.
        assert!(!names_secret("X-Id") && !names_subject("X-Id"));
    }

    #[test]
    fn values_are_classified_by_appearance() {
        for value in [
            "Bearer abc",
            "basic dXNlcjpwYXNz",
            "sk_live_4eC39HqLyjWDarjtT1zdp7dc",
            "id=9f86d081884c7d659a2feaa0c55ad015",
            "SG.kQwZrTbVxLmPdNcHyUaJ.eFgRtYuKoWsXzCvB",
            "123456789:AAHqWeRtYuIoPzXcVbNm",
            "tR!pQ#vLx$KmW%zNb*HcY",
        ] {
            assert!(looks_secret(value), "{value}");
        }
        for value in [
            "",
            "production",
            "Basic",
            "{client}",
            "max-age=31536000; includeSubDomains",
            "text/html; charset=utf-8",
            "/srv/certificates/2026/server.crt",
            "Access-Control-Request-Method",
            "X-RateLimit-Remaining-ID",
            "InternalBillingGatewayService",
            "https://www.example.com/Products/Shoes",
        ] {
            assert!(!looks_secret(value), "{value}");
        }
    }

    #[test]
    fn nearly_all_random_tokens_are_recognized() {
        let mut rng = StdRng::seed_from_u64(1);
        let tokens = (0..10_000).map(|_| Base64::encode_string(&rng.random::<[u8; 24]>()));
        let missed = tokens.filter(|token| !looks_secret(token)).count();
        assert!(missed < 50, "{missed}");
    }
}
