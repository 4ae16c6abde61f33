//! Maps client names to file names. The encoding is reversible and cannot escape the directory.

use percent_encoding::{percent_decode_str, percent_encode_byte};

/// Returns the file stem for `client`, with unsafe characters percent-encoded.
pub(crate) fn encode_stem(client: &str) -> String {
    let mut stem = String::with_capacity(client.len());
    for (index, character) in client.char_indices() {
        let is_safe = match character {
            // A leading dot would hide the file.
            '.' => index > 0,
            '-' | '_' | '~' | '@' | '+' | '=' | ',' => true,
            _ => character.is_ascii_alphanumeric() || !character.is_ascii(),
        };
        if is_safe {
            stem.push(character);
        } else {
            stem += percent_encode_byte(character as u8);
        }
    }
    stem
}

/// Decodes a file stem into the client name.
pub(crate) fn decode_stem(stem: &str) -> String {
    percent_decode_str(stem).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn ordinary_names_are_not_encoded() {
        for name in ["client.a", "revoked", "jörg", "a@example.com", "web-01.example.com"] {
            assert_eq!(encode_stem(name), name);
        }
        assert_eq!(encode_stem("../team a/b"), "%2E.%2Fteam%20a%2Fb");
    }

    proptest! {
        #[test]
        fn encoding_is_reversible_and_yields_one_path_component(name in "(\\PC|[./%\\\\ ]){1,12}") {
            let stem = encode_stem(&name);
            prop_assert_eq!(decode_stem(&stem), name);
            let file = format!("{stem}.crt");
            let parts: Vec<_> = Path::new(&file).components().collect();
            prop_assert!(matches!(parts[..], [Component::Normal(part)] if part == &*file));
        }

        #[test]
        fn decoding_never_panics(stem in "\\PC{0,12}") {
            decode_stem(&stem);
        }
    }
}
