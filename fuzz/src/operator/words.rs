//! Operator input: backend and peer addresses, admin targets, and command bodies. A parsed value
//! survives a round trip through its printed form, and errors have a description.

use std::fmt::{Debug, Display};
use std::str::FromStr;

use tidegate_admin::Target;
use tidegate_admin::api::commands::CommandKind;
use tidegate_admin::api::explain::ExplainRequest;
use tidegate_admin::api::tail::TailRequest;
use tidegate_base::common::{Endpoint, PoolKey};
use tidegate_cluster::replication::join::JoinToken;
use tidegate_node::NotifyAddress;

const COMMANDS: [CommandKind; 8] = [
    CommandKind::Ban,
    CommandKind::Unban,
    CommandKind::Drain,
    CommandKind::Undrain,
    CommandKind::Add,
    CommandKind::Remove,
    CommandKind::SetWeight,
    CommandKind::Forget,
];

/// Parses `bytes` as each admin command body, a `NOTIFY_SOCKET` address, an endpoint, an admin
/// API target, a pool key, a join token and a request to explain.
pub fn fuzz(bytes: &[u8]) {
    for kind in COMMANDS {
        if let Err(error) = kind.parse_command(bytes) {
            assert!(!error.message().is_empty());
        }
    }
    if let Err(error) = TailRequest::from_body(bytes) {
        assert!(!error.message().is_empty());
    }
    if let Ok(NotifyAddress::Unix(address)) = NotifyAddress::parse(bytes)
        && let Some(name) = bytes.strip_prefix(b"@")
    {
        assert_eq!(address.as_abstract_namespace(), Some(name));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    round_trip::<Endpoint>(text);
    round_trip::<Target>(text);
    assert_eq!(PoolKey::parse(text).to_string(), text);
    if let Ok(token) = text.parse::<JoinToken>() {
        assert!(text.to_ascii_lowercase().contains(&token.to_string()), "{text:?}");
    }
    let from_url = ExplainRequest { url: text.to_owned(), ..ExplainRequest::default() };
    if let Ok((_, run)) = ExplainRequest::from_body(bytes).unwrap_or(from_url).parse() {
        assert_eq!(run.head.find("\r\n\r\n"), Some(run.head.len() - 4));
    }
}

fn round_trip<T: FromStr + Display + PartialEq + Debug>(text: &str) {
    let Ok(parsed) = text.parse::<T>() else { return };
    let printed = parsed.to_string();
    assert_eq!(printed.parse::<T>().ok().as_ref(), Some(&parsed), "{printed:?} of {text:?}");
}
