//! The reasons for which a transfer of credentials fails.

use tidegate_credentials::Response;

/// The message follows the peer's name. A peer sends that message as its error code, so the
/// messages of `NoStore` and `BeingUpgraded` are a wire format.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum TransferError {
    /// The node lacks this setting, which a store requires.
    #[error("has no {0}")]
    NoStore(&'static str),
    /// A new process has replaced the process that responded.
    #[error("is being upgraded")]
    BeingUpgraded,
    #[error("{0}")]
    Failed(String),
}

pub(super) const STATE_DIR: &str = "`state_dir`";
pub(super) const KEYS_FILE: &str = "`cluster.keys_file`";

impl TransferError {
    /// Parses the payload of a peer's response.
    pub(crate) fn parse_response(payload: &[u8]) -> Result<Response, TransferError> {
        use TransferError::{BeingUpgraded, Failed, NoStore};
        let response: Result<Response, String> = serde_json::from_slice(payload)
            .map_err(|error| format!("sent an invalid response: {error}"))?;
        response.map_err(|code| {
            let mut known = [NoStore(STATE_DIR), NoStore(KEYS_FILE), BeingUpgraded].into_iter();
            known.find(|error| error.to_string() == code).unwrap_or(Failed(code))
        })
    }
}

impl From<String> for TransferError {
    fn from(message: String) -> Self {
        TransferError::Failed(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_released_codes_have_a_meaning() {
        for (code, expected) in [
            ("has no `state_dir`", TransferError::NoStore(STATE_DIR)),
            ("has no `cluster.keys_file`", TransferError::NoStore(KEYS_FILE)),
            ("is being upgraded", TransferError::BeingUpgraded),
            ("has not started", TransferError::Failed("has not started".to_owned())),
            ("has no space left", TransferError::Failed("has no space left".to_owned())),
        ] {
            let payload = serde_json::to_vec(&Err::<(), _>(code)).unwrap();
            assert_eq!(TransferError::parse_response(&payload).err(), Some(expected));
        }
    }
}
