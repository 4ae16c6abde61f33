//! Heuristics that recognize credentials by their name or appearance, so that they can be masked.

use super::redact::names_secret_or_key;
#[doc(inline)]
pub use super::redact::{looks_secret, names_scheme, names_secret};

/// The environment variable with the default of `cluster.secret`.
pub const CLUSTER_SECRET_VARIABLE: &str = "TIDEGATE_CLUSTER_SECRET";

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

/// Whether a header or parameter called `name` contains only an identity or location, as `X-Tenant`
/// and `User-Agent` do.
pub fn names_subject(name: &str) -> bool {
    let is_identity_word =
        |word: &str| IDENTITY_WORDS.iter().any(|known| word.eq_ignore_ascii_case(known));
    !names_secret_or_key(name) && name.split(['-', '_']).any(is_identity_word)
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
        assert!(!names_subject("X-Team-Key"));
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
