//! Signs the clients' JWTs.

use aws_lc_rs::hmac;
use base64ct::{Base64UrlUnpadded, Encoding as _};
use serde_json::json;

pub(super) const ISSUER: &str = "https://issuer.test";
pub(super) const SECRET: &str = "the-shared-secret-of-the-fault-test-issuer";
/// The year 2100, which is beyond every clock fault.
const EXPIRY: u64 = 4_102_444_800;

/// Returns a header line with an HS256 token.
pub(super) fn authorization(secret: &str, user: &str, plan: &str) -> String {
    let claims = json!({ "iss": ISSUER, "aud": "api", "exp": EXPIRY, "sub": user, "plan": plan });
    let parts = [json!({ "alg": "HS256" }), claims];
    let message =
        parts.map(|part| Base64UrlUnpadded::encode_string(part.to_string().as_bytes())).join(".");
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), message.as_bytes());
    let signature = Base64UrlUnpadded::encode_string(tag.as_ref());
    format!("Authorization: Bearer {message}.{signature}\r\n")
}
