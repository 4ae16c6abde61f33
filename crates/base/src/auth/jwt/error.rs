//! The reasons for rejecting a token.

macro_rules! token_errors {
    ($($name:ident = $label:literal: $description:literal,)*) => {
        /// Why a request's token was rejected.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum TokenError {
            $(#[doc = $description] $name,)*
        }

        impl TokenError {
            /// All errors, indexed by discriminant.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The `reason` in logs and metrics. Labels never change.
            pub fn label(self) -> &'static str {
                match self {
                    $(Self::$name => $label,)*
                }
            }

            /// The explanation for the client. It needs no escaping in a quoted string.
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$name => $description,)*
                }
            }
        }
    };
}

token_errors! {
    Missing = "auth_required": "The request has no token",
    Ambiguous = "token_ambiguous": "The request has conflicting credentials",
    TooLarge = "token_too_large": "The token exceeds 16 KiB",
    Malformed = "token_malformed": "The token is not a well-formed signed JWT",
    Unsupported = "token_unsupported": "The algorithm or a critical extension is not accepted",
    WrongIssuer = "token_wrong_issuer": "The issuer is not accepted",
    WrongAudience = "token_wrong_audience": "The audience is not accepted",
    InvalidSubject = "token_invalid_subject": "The sub claim has control characters or surrounding whitespace",
    InvalidDate = "token_invalid_date": "The exp or nbf claim is not a number",
    NoExpiry = "token_no_expiry": "The token has no exp claim",
    Expired = "token_expired": "The token has expired",
    NotYetValid = "token_not_yet_valid": "The token is not valid yet",
    UnknownKey = "token_unknown_key": "The signing key is unknown",
    BadSignature = "token_bad_signature": "The signature is invalid",
    InsufficientClaims = "insufficient_claims": "The token lacks a required claim",
    KeysUnavailable = "jwks_unavailable": "The keys of the issuer are unavailable",
    UnknownApiKey = "api_key_unknown": "The API key is unknown or has been revoked",
    ExpiredApiKey = "api_key_expired": "The API key has expired",
    ApiKeysUnavailable = "api_keys_unavailable": "The API keys are unavailable on this node",
    UnverifiedEmail = "token_email_unverified": "The token must mark its email claim as verified",
    InactiveApiKey = "api_key_inactive": "The API key is marked as inactive",
}
