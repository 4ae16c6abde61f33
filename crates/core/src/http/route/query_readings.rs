//! The ways in which backends read a query. They use the first or the last of repeated parameters,
//! and some split at `;` or ignore the case of names.

use std::collections::{BTreeMap, HashMap};

use super::super::path::{encode, is_unreserved};
use super::super::query::{decode_component, parameters};

/// The parameter names that the routes of a rule match on, indexed by their lowercase form.
#[derive(Clone, Debug, Default)]
pub(super) struct QueryNames(HashMap<Vec<u8>, Vec<String>>);

/// A configured name with an encoded value.
type Pair<'a> = (&'a str, &'a str);

impl QueryNames {
    pub(super) fn new(names: Vec<String>) -> Self {
        let mut by_lowercase: HashMap<_, Vec<_>> = HashMap::new();
        for name in names {
            by_lowercase.entry(name.as_bytes().to_ascii_lowercase()).or_default().push(name);
        }
        QueryNames(by_lowercase)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The queries that a backend may read `query` as, reduced to these names. The result is empty
    /// if every backend agrees with the router.
    pub(super) fn other_readings(&self, query: &str) -> Vec<String> {
        if self.is_empty() || query.is_empty() {
            return Vec::new();
        }
        let mut routed = self.select(query, &['&'], false);
        routed.sort_unstable();
        let mut found: Vec<Vec<Pair<'_>>> = Vec::new();
        let separator_sets: [&'static [char]; 2] = [&['&'], &['&', ';']];
        for separators in separator_sets.into_iter().take(1 + usize::from(query.contains(';'))) {
            for ignores_case in [false, true] {
                let all = self.select(query, separators, ignores_case);
                for reading in [last_of_each(all.iter().rev()), last_of_each(all.iter())] {
                    if reading != routed && !found.contains(&reading) {
                        found.push(reading);
                    }
                }
            }
        }
        found.iter().map(|reading| join(reading)).collect()
    }

    /// The parameters of `query` that have one of these names, in order.
    fn select<'a>(
        &'a self,
        query: &'a str,
        separators: &'static [char],
        ignores_case: bool,
    ) -> Vec<Pair<'a>> {
        let mut selected = Vec::new();
        for parameter in parameters(query, separators) {
            let name = decode_component(parameter.name);
            let similar = self.0.get(&name.to_ascii_lowercase()).map_or(&[][..], Vec::as_slice);
            // Spellings that are both configured are distinct on purpose.
            let exact = similar.iter().find(|known| known.as_bytes() == &*name);
            let known = exact.or(similar.first().filter(|_| ignores_case));
            selected.extend(known.map(|known| (known.as_str(), parameter.value)));
        }
        selected
    }
}

/// The last value of each name, sorted by name.
fn last_of_each<'a: 'b, 'b>(pairs: impl Iterator<Item = &'b Pair<'a>>) -> Vec<Pair<'a>> {
    let mut last = BTreeMap::new();
    for (name, value) in pairs {
        last.insert(*name, *value);
    }
    last.into_iter().collect()
}

fn join(pairs: &[Pair<'_>]) -> String {
    let mut query = String::new();
    for (name, value) in pairs {
        for byte in name.bytes() {
            match is_unreserved(byte) {
                true => query.push(char::from(byte)),
                false => query.extend(encode(byte).map(char::from)),
            }
        }
        query.extend(["=", *value, "&"]);
    }
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_other_readings_of_a_query() {
        let names = QueryNames::new(vec!["v".to_owned(), "w[]".to_owned()]);
        for (text, expected) in [
            ("a=1&a=2&w[]=1&v=2&b=x;y", &[][..]),
            ("v=1&v=2", &["v=1&", "v=2&"]),
            ("W%5B%5D=2", &["w%5B%5D=2&"]),
            ("a=1;v=2", &["v=2&"]),
        ] {
            assert_eq!(names.other_readings(text), expected, "{text}");
        }
    }
}
