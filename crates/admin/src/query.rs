//! The query string of a request, such as `?nodes=all&kind=banned`.

use hyper::Uri;

use crate::api::commands::{CommandError, sanitize};

/// Percent-decoded query parameters. If a name is repeated, the first value is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(uri: &Uri) -> Query {
        let query = uri.query().unwrap_or_default();
        Query(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    /// Rejects parameters whose names are not in `known`. Any request may have a `page_token`.
    pub(crate) fn reject_unknown(&self, known: &[&str]) -> Result<(), CommandError> {
        let unknown =
            self.0.iter().find(|(name, _)| name != "page_token" && !known.contains(&name.as_str()));
        unknown.map_or(Ok(()), |(name, _)| {
            let (name, known) = (sanitize(name), known.join("`, `"));
            Err(CommandError::Invalid(format!(
                "unknown parameter `{name}`; expected one of `{known}`"
            )))
        })
    }

    /// Whether the request has `nodes=all`.
    pub(crate) fn all_nodes(&self) -> Result<bool, CommandError> {
        match self.get("nodes") {
            None => Ok(false),
            Some("all") => Ok(true),
            Some(_) => Err(CommandError::Invalid("`nodes` must be `all`".to_owned())),
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    /// The values of a parameter that may be repeated.
    pub(crate) fn get_all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_form_encoded_parameters() {
        let query = Query::parse(&"/?a=1&b=x%2Cy+z&c&a=2&d=%zz%4&e=%C3%A4".parse().unwrap());
        let expected = [("a", "1"), ("b", "x,y z"), ("c", ""), ("d", "%zz%4"), ("e", "ä")];
        for (name, value) in expected {
            assert_eq!(query.get(name), Some(value), "{name}");
        }
        assert_eq!(query.get("f"), None);
        assert_eq!(Query::parse(&"/".parse().unwrap()), Query::default());
    }
}
