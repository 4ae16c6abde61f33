//! Parses PEM text (RFC 7468) without skipping a damaged block, which could silently drop a CA.

pub use pem::Pem;

/// Why a text is not valid PEM. The messages never quote the text, which may contain a private key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PemError {
    /// The BEGIN and END lines do not form pairs.
    #[error("a block is truncated, or its BEGIN or END line is malformed")]
    Truncated,
    /// The data of a block cannot be decoded.
    #[error(
        "a block is not valid base64; it may be incomplete, or have `\\n` in place of line breaks"
    )]
    Base64,
}

/// Returns every block of `text`. Text between the blocks is ignored.
///
/// # Errors
/// A block is truncated or malformed.
pub fn parse(text: &str) -> Result<Vec<Pem>, PemError> {
    let count = text.matches("-----BEGIN ").count();
    if text.matches("-----END ").count() != count {
        return Err(PemError::Truncated);
    }
    match pem::parse_many(without_padding(text)) {
        // The parser stops without an error at a block that has no end.
        Ok(blocks) if blocks.len() == count => Ok(blocks),
        Err(pem::PemError::InvalidData(_)) => Err(PemError::Base64),
        _ => Err(PemError::Truncated),
    }
}

/// Removes byte order marks and empty lines, which pasted files and stored revisions can have inside
/// a block. An empty line stays only where it ends the headers of a block, as in an encrypted key.
fn without_padding(text: &str) -> String {
    let (mut kept, mut follows_header) = (String::new(), false);
    for line in text.replace('\u{feff}', "").lines().map(str::trim) {
        if follows_header || !line.is_empty() {
            kept.extend([line, "\n"]);
        }
        follows_header = line.contains(':');
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nMAMC\nAQE=\n-----END CERTIFICATE-----\n";

    #[test]
    fn empty_lines_marks_and_headers_do_not_change_a_block() {
        for (part, replacement) in [
            ("\n", "\n\n"),
            ("\n", "\r\n\r\n"),
            ("AQE=\n", "AQE=\n\n"),
            ("AQE=", "\u{feff}AQE="),
            ("MAMC\n", "Proc-Type: 4,ENCRYPTED\n\nMAMC\n\n"),
        ] {
            let text = BLOCK.replace(part, replacement);
            assert_eq!(parse(&text).unwrap()[0].contents(), [0x30, 3, 2, 1, 1], "{text}");
        }
    }

    #[test]
    fn damaged_block_is_an_error_wherever_it_is() {
        for (part, replacement, error) in [
            ("-----END", "----END", PemError::Truncated),
            ("-----END CERTIFICATE-----", "", PemError::Truncated),
            ("END CERTIFICATE-----", "END CERT", PemError::Truncated),
            ("END CERTIFICATE", "END X509 CRL", PemError::Truncated),
            ("-----BEGIN", "----BEGIN", PemError::Truncated),
            ("CERTIFICATE-----\nM", "CERTIFICATE--\nM", PemError::Truncated),
            ("MAMC", "M*MC", PemError::Base64),
            ("\n", "\\n", PemError::Base64),
        ] {
            let damaged = BLOCK.replace(part, replacement);
            for text in [damaged.clone(), format!("{BLOCK}{damaged}")] {
                assert_eq!(parse(&text), Err(error), "{text}");
            }
            assert!(parse(&format!("{damaged}{BLOCK}")).is_err(), "{damaged}");
        }
    }
}
