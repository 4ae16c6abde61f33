//! The query of a request: `?nodes=all&kind=banned`.

use hyper::Uri;

use super::commands::{CommandError, printable};

/// Its parameters, percent-decoded; of two with one name the first counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn of(uri: &Uri) -> Query {
        let parts = uri.query().unwrap_or_default().split('&').filter(|part| !part.is_empty());
        let pairs = parts.map(|part| part.split_once('=').unwrap_or((part, "")));
        Query(pairs.map(|(name, value)| (decoded(name), decoded(value))).collect())
    }

    /// Refuses parameters of other names than `known`.
    pub(super) fn only(&self, known: &[&str]) -> Result<(), CommandError> {
        let unknown = self.0.iter().find(|(name, _)| !known.contains(&name.as_str()));
        unknown.map_or(Ok(()), |(name, _)| {
            let (name, known) = (printable(name), known.join("`, `"));
            Err(CommandError::Invalid(format!(
                "unknown parameter `{name}`; expected one of `{known}`"
            )))
        })
    }

    /// Whether every node is to answer, and not this one alone.
    pub(super) fn everywhere(&self) -> Result<bool, CommandError> {
        match self.get("nodes") {
            None => Ok(false),
            Some("all") => Ok(true),
            Some(_) => Err(CommandError::Invalid("`nodes` must be `all`".to_owned())),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(of, _)| of == name).map(|(_, value)| value.as_str())
    }
}

/// As forms write it: `+` is a space; a `%` without two digits stands for itself.
fn decoded(text: &str) -> String {
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let [first, tail @ ..] = rest {
        let digits = tail.first_chunk::<2>().and_then(|digits| std::str::from_utf8(digits).ok());
        let digits = digits.filter(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let coded = digits.and_then(|digits| u8::from_str_radix(digits, 16).ok());
        (rest, _) = match (first, coded) {
            (b'%', Some(byte)) => (&tail[2..], out.push(byte)),
            (b'+', _) => (tail, out.push(b' ')),
            _ => (tail, out.push(*first)),
        };
    }
    String::from_utf8_lossy(&out).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_read_as_forms_write_them() {
        let query = Query::of(&"/?a=1&b=x%2Cy+z&c&a=2&d=%zz%4&e=%C3%A4".parse().unwrap());
        let want = [("a", "1"), ("b", "x,y z"), ("c", ""), ("d", "%zz%4"), ("e", "ä")];
        for (name, value) in want {
            assert_eq!(query.get(name), Some(value), "{name}");
        }
        assert_eq!(query.get("f"), None);
        assert_eq!(Query::of(&"/".parse().unwrap()), Query::default());
    }
}
