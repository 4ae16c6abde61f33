//! The short form of an authorization rule: `client.a-deny-127.0.0.1:8000`.

use super::{AuthorizationRule, Permission, check_name};
use crate::base::{Endpoint, EndpointError};

/// Why a text is no rule; the message says what is wrong, [`ShorthandError::remedy`] how to mend
/// it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ShorthandError {
    /// No action in it.
    #[error("`{0}` contains neither `-allow-` nor `-deny-`")]
    NoAction(String),
    /// Nothing before the action, or what no client is called.
    #[error("`{0}` has no valid identity before its action")]
    NoIdentity(String),
    /// No backend behind the action.
    #[error("`{text}` has no valid backend after its action: {why}")]
    NoBackend {
        /// The rule.
        text: String,
        /// What is wrong with the backend.
        why: EndpointError,
    },
    /// A backend that cannot be connected to.
    #[error("`{0}` names a backend with port 0")]
    NoPort(String),
    /// Two readings, and nothing to decide between them.
    #[error("`{text}` can be read as a rule for `{one}` and as one for `{other}`")]
    Ambiguous {
        /// The rule.
        text: String,
        /// An identity.
        one: String,
        /// A longer one.
        other: String,
    },
}

impl ShorthandError {
    /// What to write instead, in the imperative.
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

/// Reads the short form. An identity may itself have hyphens and the word of an action in it: what
/// counts is that a backend stands behind the action.
///
/// # Errors
/// It cannot be read, or in more than one way.
pub fn parse_short(text: &str) -> Result<AuthorizationRule, ShorthandError> {
    let mut readings = Vec::new();
    let mut fault = None;
    for (at, word, action) in actions(text) {
        match read(text, at, word, action) {
            Ok(rule) => readings.push(rule),
            // The last one's: a mistyped backend is usually mistyped at its end.
            Err(why) => fault = Some(why),
        }
    }
    match (readings.pop(), readings.pop()) {
        (Some(rule), None) => Ok(rule),
        (Some(other), Some(one)) => Err(ShorthandError::Ambiguous {
            text: text.to_owned(),
            one: one.identity,
            other: other.identity,
        }),
        (None, _) => Err(fault.unwrap_or_else(|| ShorthandError::NoAction(text.to_owned()))),
    }
}

/// Every place where an action may stand, from left to right.
fn actions(text: &str) -> impl Iterator<Item = (usize, &'static str, Permission)> {
    text.match_indices('-').filter_map(|(at, _)| {
        let found = ACTIONS.iter().find(|(word, _)| text[at..].starts_with(word));
        found.map(|&(word, action)| (at, word, action))
    })
}

fn read(
    text: &str,
    at: usize,
    word: &str,
    action: Permission,
) -> Result<AuthorizationRule, ShorthandError> {
    let (identity, backend) = (&text[..at], &text[at + word.len()..]);
    let backend: Endpoint =
        backend.parse().map_err(|why| ShorthandError::NoBackend { text: text.to_owned(), why })?;
    if backend.port == 0 {
        return Err(ShorthandError::NoPort(text.to_owned()));
    }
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
    fn reads(text: &str, identity: &str, action: Permission, backend: &str) {
        let backend = Some(backend.parse().unwrap());
        let (text, identity) = (text.to_owned(), identity.to_owned());
        assert_eq!(
            parse_short(&text),
            Ok(AuthorizationRule { text: text.clone(), identity, action, backend, route: None })
        );
    }

    #[test]
    fn a_short_rule_is_an_identity_an_action_and_a_backend() {
        reads("client.a-deny-127.0.0.1:8000", "client.a", Permission::Deny, "127.0.0.1:8000");
        reads("*-allow-[::1]:80", "*", Permission::Allow, "[::1]:80");
        let spiffe = "spiffe://x/*/web-1";
        reads(
            &format!("{spiffe}-allow-app-1.internal:8082"),
            spiffe,
            Permission::Allow,
            "app-1.internal:8082",
        );
    }

    #[test]
    fn an_identity_may_have_an_action_in_it() {
        let identity = "spiffe://x/may-deny-a/b";
        reads(&format!("{identity}-allow-10.0.0.1:80"), identity, Permission::Allow, "10.0.0.1:80");
        reads("a-deny-_!-allow-b:80", "a-deny-_!", Permission::Allow, "b:80");
    }

    #[test]
    fn what_can_be_read_in_two_ways_is_not_guessed() {
        for text in ["a-deny-b-allow-c:80", "a-deny-allow-b:80", "a-allow-b-allow-c-allow-d:1"] {
            let fault = parse_short(text).unwrap_err();
            assert!(matches!(fault, ShorthandError::Ambiguous { .. }), "{fault}");
            assert!(fault.remedy().contains("{ identity, action, backend }"));
        }
        let message = parse_short("a-deny-b-allow-c:80").unwrap_err().to_string();
        assert!(message.contains("`a`") && message.contains("`a-deny-b`"), "{message}");
    }

    #[test]
    fn what_is_no_rule_says_what_is_missing() {
        type Is = fn(&ShorthandError) -> bool;
        let cases: [(&str, Is); 9] = [
            ("CN=client.a-deny-1.1.1.1:1", |fault| matches!(fault, ShorthandError::NoIdentity(_))),
            (" client.a-deny-1.1.1.1:1", |fault| matches!(fault, ShorthandError::NoIdentity(_))),
            ("client.a", |fault| matches!(fault, ShorthandError::NoAction(_))),
            ("", |fault| matches!(fault, ShorthandError::NoAction(_))),
            ("client.a-Deny-1.1.1.1:1", |fault| matches!(fault, ShorthandError::NoAction(_))),
            ("-deny-1.1.1.1:1", |fault| matches!(fault, ShorthandError::NoIdentity(_))),
            ("a-deny-1.1.1.1", |fault| matches!(fault, ShorthandError::NoBackend { .. })),
            ("a-deny-", |fault| matches!(fault, ShorthandError::NoBackend { .. })),
            ("a-deny-1.1.1.1:0", |fault| matches!(fault, ShorthandError::NoPort(_))),
        ];
        for (text, is) in cases {
            let fault = parse_short(text).unwrap_err();
            assert!(is(&fault), "{text}: {fault}");
            assert!(!fault.remedy().is_empty());
        }
    }
}
