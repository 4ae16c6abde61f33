//! Reads the `secret_file` of a webhook.

use std::path::Path;

use base64ct::{Base64Unpadded, Encoding as _};
use tidegate_base::common::file::source_path::SourcePath;
use tidegate_base::common::file::{open, read_text};

use crate::error::Problem;
use crate::plan::webhook::SigningSecret;

const MAX_FILE_BYTES: u64 = 4096;
/// The minimum in the Standard Webhooks specification.
const MIN_KEY_BYTES: usize = 24;

/// Reads a Base64 key with the optional prefix `whsec_`. Errors never quote the contents.
pub(super) fn read(path: &Path) -> Result<SigningSecret, Problem> {
    let text = open(path).and_then(|file| read_text(file, MAX_FILE_BYTES)).map_err(|error| {
        let message = format!("{} cannot be read: {error}", path.display());
        Problem::new(message, Problem::read_hint(&error))
    })?;
    // `openssl` and `base64` wrap long keys.
    let text: String = text.split_whitespace().collect();
    let encoded = text.strip_prefix("whsec_").unwrap_or(&text).trim_end_matches('=');
    match Base64Unpadded::decode_vec(encoded) {
        Ok(key) if key.len() >= MIN_KEY_BYTES => {
            Ok(SigningSecret { key, file: SourcePath(Some(path.to_owned())) })
        }
        _ => Err(Problem::new(
            format!(
                "{} does not contain a Base64 key of at least {MIN_KEY_BYTES} bytes",
                path.display()
            ),
            "write the output of `openssl rand -base64 32` to it",
        )),
    }
}
