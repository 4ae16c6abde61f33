//! Names of a client's files. A client may be called anything; its files stay in their directory,
//! and two clients never share one.

/// The name without its ending: the client's, with `%2F` for a slash and so on.
pub(crate) fn stem(client: &str) -> String {
    let mut stem = String::with_capacity(client.len());
    for (at, sign) in client.char_indices() {
        let plain = match sign {
            // At the beginning it would hide the file.
            '.' => at > 0,
            '-' | '_' | '~' | '@' | '+' | '=' | ',' => true,
            _ => sign.is_ascii_alphanumeric() || !sign.is_ascii(),
        };
        if plain {
            stem.push(sign);
        } else {
            stem += &format!("%{:02X}", u32::from(sign));
        }
    }
    stem
}

/// The client whose files have this name.
pub(crate) fn client(stem: &str) -> String {
    let mut parts = stem.split('%');
    let mut client = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = part.get(..2).and_then(|code| u8::from_str_radix(code, 16).ok());
        match code.filter(u8::is_ascii) {
            Some(code) => {
                client.push(code.into());
                client += &part[2..];
            }
            // Named by other hands.
            None => {
                client.push('%');
                client += part;
            }
        }
    }
    client
}

#[cfg(test)]
mod tests {
    use std::path::{Component, Path};

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn usual_names_are_those_of_their_files() {
        for name in ["client.a", "revoked", "jörg", "a@example.com", "web-01.example.com"] {
            assert_eq!(stem(name), name);
        }
        assert_eq!(stem("../team a/b"), "%2E.%2Fteam%20a%2Fb");
    }

    proptest! {
        #[test]
        fn each_name_has_one_file_of_its_own_in_the_directory(name in "(\\PC|[./%\\\\ ]){1,12}") {
            let stem = stem(&name);
            prop_assert_eq!(client(&stem), name);
            let file = format!("{stem}.crt");
            let parts: Vec<_> = Path::new(&file).components().collect();
            prop_assert!(matches!(parts[..], [Component::Normal(part)] if part == &*file));
        }

        #[test]
        fn any_file_is_some_clients(stem in "\\PC{0,12}") {
            client(&stem);
        }
    }
}
