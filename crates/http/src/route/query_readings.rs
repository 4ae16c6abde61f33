//! The ways in which backends read a query. They use the first or the last of repeated parameters,
//! and some split at `;`, ignore the case of names or replace punctuation in them.

use std::collections::{BTreeMap, HashMap};

use percent_encoding::utf8_percent_encode;

use crate::uri::query::{NON_UNRESERVED, decode_component, parameters, php_name};

/// The parameter names that the routes of a rule match on, indexed by [`fold`].
#[derive(Clone, Debug, Default)]
pub(super) struct QueryNames(HashMap<Vec<u8>, Vec<String>>);

/// A configured name with an encoded value.
type Pair<'a> = (&'a str, &'a str);

/// How a backend compares parameter names.
#[derive(Clone, Copy)]
enum Comparison {
    Exact,
    IgnoreCase,
    Php,
}

impl QueryNames {
    pub(super) fn new(names: Vec<String>) -> Self {
        let mut by_folded: HashMap<_, Vec<_>> = HashMap::new();
        for name in names {
            by_folded.entry(fold(name.as_bytes())).or_default().push(name);
        }
        QueryNames(by_folded)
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
        let mut routed = self.select(query, &['&'], Comparison::Exact);
        routed.sort_unstable();
        let mut found: Vec<Vec<Pair<'_>>> = Vec::new();
        // Backends differ in whether `;` separates parameters, in how they compare names, and in
        // whether the first or the last of repeated parameters wins.
        let separator_sets: [&'static [char]; 2] = [&['&'], &['&', ';']];
        for separators in separator_sets.into_iter().take(1 + usize::from(query.contains(';'))) {
            for comparison in [Comparison::Exact, Comparison::IgnoreCase, Comparison::Php] {
                let all = self.select(query, separators, comparison);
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
        comparison: Comparison,
    ) -> Vec<Pair<'a>> {
        let mut selected = Vec::new();
        for parameter in parameters(query, separators) {
            let name = decode_component(parameter.name);
            let Some(similar) = self.0.get(&fold(&name)) else { continue };
            // Spellings that are both configured are distinct on purpose.
            let exact = similar.iter().find(|known| known.as_bytes() == &*name);
            let known = exact.or_else(|| {
                similar.iter().find(|known| match comparison {
                    Comparison::Exact => false,
                    Comparison::IgnoreCase => known.as_bytes().eq_ignore_ascii_case(&name),
                    Comparison::Php => php_name(known.as_bytes()).eq(php_name(&name)),
                })
            });
            if let Some(known) = known {
                selected.push((known.as_str(), parameter.value));
            }
        }
        selected
    }
}

/// A key that is equal for all names that any [`Comparison`] treats as equal.
fn fold(name: &[u8]) -> Vec<u8> {
    php_name(name).map(|byte| byte.to_ascii_lowercase()).collect()
}

/// The last value of each name, sorted by name.
fn last_of_each<'a: 'b, 'b>(pairs: impl Iterator<Item = &'b Pair<'a>>) -> Vec<Pair<'a>> {
    let mut last = BTreeMap::new();
    for (name, value) in pairs {
        last.insert(*name, *value);
    }
    last.into_iter().collect()
}

/// Builds a query string from `pairs`. Only the names are percent-encoded, because the values still
/// are.
fn join(pairs: &[Pair<'_>]) -> String {
    let mut query = String::new();
    for (name, value) in pairs {
        query.extend(utf8_percent_encode(name, NON_UNRESERVED));
        query.extend(["=", *value, "&"]);
    }
    query
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn php_spellings_are_read_as_the_configured_name() {
        let names = QueryNames::new(vec!["a_b".to_owned()]);
        for text in ["a.b=1", "a+b=1", "a[b=1", "+a_b=1", "a_b%00c=1", "a_b=0&a.b=1&A_B=0"] {
            assert!(names.other_readings(text).contains(&"a_b=1&".to_owned()), "{text}");
        }
        assert!(names.other_readings("a[b]=1&a-b=1&a_b+=1").is_empty());
    }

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
