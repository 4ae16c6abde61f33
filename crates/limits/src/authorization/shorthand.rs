//! The short form of an authorization rule: `client.a-deny-127.0.0.1:8000`.

use super::{AuthorizationRule, Permission, check_name};
use tidegate_base::common::{Endpoint, EndpointError};

/// An invalid short-form rule. `Display` describes the problem, and [`ShorthandError::remedy`]
/// gives a hint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShorthandError {
    /// The rule contains no action.
    #[error("`{0}` contains neither `-allow-` nor `-deny-`")]
    NoAction(String),
    /// The identity before the action is missing or invalid.
    #[error("`{0}` has no valid identity before its action")]
    NoIdentity(String),
    /// The backend after the action is missing or invalid.
    #[error("`{text}` has no valid backend after its action: {why}")]
    NoBackend {
        /// The text of the rule.
        text: String,
        /// The error from parsing the backend.
        why: EndpointError,
    },
    /// The backend has port 0.
    #[error("`{0}` names a backend with port 0")]
    NoPort(String),
    /// The rule can be parsed in more than one way.
    #[error("`{text}` can be read as a rule for `{one}` and as one for `{other}`")]
    Ambiguous {
        /// The text of the rule.
        text: String,
        /// The identity in one interpretation.
        one: String,
        /// The longer identity in another interpretation.
        other: String,
    },
}

impl ShorthandError {
    /// Returns a hint on how to fix the rule.
    pub fn remedy(&self) -> &'static str {
        match self {
            ShorthandError::NoAction(_) | ShorthandError::NoIdentity(_) => {
                "write IDENTITY-allow-BACKEND or IDENTITY-deny-BACKEND, for example \
                 client.a-deny-127.0.0.1:8000; `*` matches any characters in an identity"
            }
            ShorthandError::NoBackend { .. } | ShorthandError::NoPort(_) => {
                "write the backend as it appears in the rule, for example 127.0.0.1:8000 or \
                 app.internal:8082; for all backends write { identity, action } without a backend"
            }
            ShorthandError::Ambiguous { .. } => "use the long form: { identity, action, backend }",
        }
    }
}

const ACTIONS: [(&str, Permission); 2] =
    [("-allow-", Permission::Allow), ("-deny-", Permission::Deny)];

/// Parses a short-form rule. An identity may itself contain `-allow-` or `-deny-`, so an action
/// counts only if a valid backend follows it.
///
/// # Errors
/// The rule is invalid or ambiguous.
pub fn parse_short(text: &str) -> Result<AuthorizationRule, ShorthandError> {
    let mut candidates = Vec::new();
    let mut error = None;
    for (offset, separator, action) in find_actions(text) {
        match parse_at(text, offset, separator, action) {
            Ok(rule) => candidates.push(rule),
            // Keep the last error, because a typo is usually near the end of the backend.
            Err(parse_error) => error = Some(parse_error),
        }
    }
    match (candidates.pop(), candidates.pop()) {
        (Some(rule), None) => Ok(rule),
        (Some(longer), Some(shorter)) => Err(ShorthandError::Ambiguous {
            text: text.to_owned(),
            one: shorter.identity,
            other: longer.identity,
        }),
        (None, _) => Err(error.unwrap_or_else(|| ShorthandError::NoAction(text.to_owned()))),
    }
}

/// Finds every `-allow-` and `-deny-` in `text`, as (byte offset, separator, action).
fn find_actions(text: &str) -> impl Iterator<Item = (usize, &'static str, Permission)> {
    text.match_indices('-').filter_map(|(offset, _)| {
        let found = ACTIONS.iter().find(|(separator, _)| text[offset..].starts_with(separator));
        found.map(|&(separator, action)| (offset, separator, action))
    })
}

/// Parses `text` as an identity and a backend, split by the `separator` at byte `offset`.
fn parse_at(
    text: &str,
    offset: usize,
    separator: &str,
    action: Permission,
) -> Result<AuthorizationRule, ShorthandError> {
    let (identity, backend) = (&text[..offset], &text[offset + separator.len()..]);
    let backend = match Endpoint::parse_prefixed(backend) {
        Some(Ok(backend)) => backend,
        _ => match backend.parse::<Endpoint>() {
            Ok(backend) if backend.port != 0 => backend,
            Ok(_) => return Err(ShorthandError::NoPort(text.to_owned())),
            Err(why) => return Err(ShorthandError::NoBackend { text: text.to_owned(), why }),
        },
    };
    if check_name(identity).is_err() {
        return Err(ShorthandError::NoIdentity(text.to_owned()));
    }
    let (text, identity) = (text.to_owned(), identity.to_owned());
    Ok(AuthorizationRule { text, identity, action, backend: Some(backend), route: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_parses(text: &str, identity: &str, action: Permission, backend: &str) {
        let backend = Some(backend.parse().unwrap());
        let (text, identity) = (text.to_owned(), identity.to_owned());
        assert_eq!(
            parse_short(&text),
            Ok(AuthorizationRule { text: text.clone(), identity, action, backend, route: None })
        );
    }

    #[test]
    fn parses_identity_action_and_backend() {
        assert_parses(
            "client.a-deny-127.0.0.1:8000",
            "client.a",
            Permission::Deny,
            "127.0.0.1:8000",
        );
        assert_parses("*-allow-[::1]:80", "*", Permission::Allow, "[::1]:80");
        let spiffe = "spiffe://x/*/web-1";
        assert_parses(
            &format!("{spiffe}-allow-app-1.internal:8082"),
            spiffe,
            Permission::Allow,
            "app-1.internal:8082",
        );
    }

    #[test]
    fn identity_may_contain_an_action() {
        let identity = "spiffe://x/may-deny-a/b";
        assert_parses(
            &format!("{identity}-allow-10.0.0.1:80"),
            identity,
            Permission::Allow,
            "10.0.0.1:80",
        );
        assert_parses("a-deny-_!-allow-b:80", "a-deny-_!", Permission::Allow, "b:80");
    }

    #[test]
    fn ambiguous_rules_are_rejected() {
        for text in ["a-deny-b-allow-c:80", "a-deny-allow-b:80", "a-allow-b-allow-c-allow-d:1"] {
            let error = parse_short(text).unwrap_err();
            assert!(matches!(error, ShorthandError::Ambiguous { .. }), "{error}");
            assert!(error.remedy().contains("{ identity, action, backend }"));
        }
        let message = parse_short("a-deny-b-allow-c:80").unwrap_err().to_string();
        assert!(message.contains("`a`") && message.contains("`a-deny-b`"), "{message}");
    }

    #[test]
    fn errors_name_the_invalid_part() {
        type ErrorMatcher = fn(&ShorthandError) -> bool;
        let cases: [(&str, ErrorMatcher); 9] = [
            ("CN=client.a-deny-1.1.1.1:1", |error| matches!(error, ShorthandError::NoIdentity(_))),
            (" client.a-deny-1.1.1.1:1", |error| matches!(error, ShorthandError::NoIdentity(_))),
            ("client.a", |error| matches!(error, ShorthandError::NoAction(_))),
            ("", |error| matches!(error, ShorthandError::NoAction(_))),
            ("client.a-Deny-1.1.1.1:1", |error| matches!(error, ShorthandError::NoAction(_))),
            ("-deny-1.1.1.1:1", |error| matches!(error, ShorthandError::NoIdentity(_))),
            ("a-deny-1.1.1.1", |error| matches!(error, ShorthandError::NoBackend { .. })),
            ("a-deny-", |error| matches!(error, ShorthandError::NoBackend { .. })),
            ("a-deny-1.1.1.1:0", |error| matches!(error, ShorthandError::NoPort(_))),
        ];
        for (text, is_expected) in cases {
            let error = parse_short(text).unwrap_err();
            assert!(is_expected(&error), "{text}: {error}");
            assert!(!error.remedy().is_empty());
        }
    }
}
