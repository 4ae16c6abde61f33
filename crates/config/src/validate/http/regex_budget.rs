//! Compiles the regular expressions of each rule before it is validated, and limits their memory.
//!
//! The plan keeps the results, so that neither validation, nor the router, nor the next reload
//! compiles them again.

use std::collections::HashMap;

use tidegate_http::shared_regex::{Dialect, RegexError, SharedRegex};

use crate::file::{self, MatchValues};
use crate::validate::Diagnostics;

/// Maximum total size of the distinct expressions in a configuration.
const MAX_TOTAL_SIZE: usize = 256 << 20;

/// The expressions of the rules so far.
pub(in crate::validate) struct RegexBudget {
    by_id: HashMap<usize, SharedRegex>,
    total_size: usize,
    max_total_size: usize,
}

/// An expression that exceeds a limit.
#[derive(Debug, PartialEq, Eq)]
enum Excess {
    Single,
    Total,
}

impl Default for RegexBudget {
    fn default() -> Self {
        RegexBudget { by_id: HashMap::new(), total_size: 0, max_total_size: MAX_TOTAL_SIZE }
    }
}

impl RegexBudget {
    /// Compiles the expressions of the rule at `path`. Returns `false` after reporting the first one
    /// that exceeds a limit. The rule must then be skipped, because validation would compile the rest.
    pub(in crate::validate) fn admit(
        &mut self,
        rule: &file::Rule,
        path: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> bool {
        // An earlier rule has the error.
        if self.total_size > self.max_total_size {
            return false;
        }
        if !self.admit_replacements(&rule.response_headers, path, diagnostics) {
            return false;
        }
        let dialect = Dialect::for_path(rule.http.path_matching());
        self.admit_blocks(&rule.block, dialect, path, diagnostics)
            && self.admit_routes(&rule.routes, dialect, path, diagnostics)
    }

    pub(in crate::validate) fn into_regexes(self) -> Vec<SharedRegex> {
        self.by_id.into_values().collect()
    }

    fn admit_routes(
        &mut self,
        routes: &[Option<file::Route>],
        path_dialect: Dialect,
        parent_path: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> bool {
        for (index, route) in routes.iter().enumerate() {
            let Some(route) = route else { continue };
            let path = format!("{parent_path}.routes[{index}]");
            let field = format!("{path}.match");
            let is_admitted = self.admit_match(&route.matches, path_dialect, &field, diagnostics)
                && self.admit_blocks(&route.block, path_dialect, &path, diagnostics)
                && self.admit_replacements(&route.response_headers, &path, diagnostics)
                && self.admit_routes(&route.routes, path_dialect, &path, diagnostics);
            if !is_admitted {
                return false;
            }
        }
        true
    }

    fn admit_blocks(
        &mut self,
        blocks: &[Option<file::Block>],
        path_dialect: Dialect,
        path: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> bool {
        let mut all =
            blocks.iter().flatten().flat_map(|block| block.matches.iter().chain(&block.unless));
        all.all(|matches| {
            self.admit_match(matches, path_dialect, &format!("{path}.block"), diagnostics)
        })
    }

    fn admit_match(
        &mut self,
        matches: &file::Match,
        path_dialect: Dialect,
        field: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> bool {
        for text in matches.path_regex.iter().flatten() {
            if let Err(excess) = self.add(text, path_dialect) {
                excess.report(&format!("{field}.path_regex"), diagnostics);
                return false;
            }
        }
        for values in matches.headers.values().chain(matches.query.values()) {
            if let MatchValues::Test(test) = values
                && let Some(text) = &test.regex
                && let Err(excess) = self.add(text, Dialect::Value)
            {
                excess.report(field, diagnostics);
                return false;
            }
        }
        true
    }

    fn admit_replacements(
        &mut self,
        headers: &file::Headers,
        path: &str,
        diagnostics: &mut Diagnostics<'_>,
    ) -> bool {
        for text in headers.replace.iter().flatten().filter_map(|entry| entry.regex.as_ref()) {
            if let Err(excess) = self.add(text, Dialect::Value) {
                excess.report(&format!("{path}.response_headers.replace"), diagnostics);
                return false;
            }
        }
        true
    }

    fn add(&mut self, text: &str, dialect: Dialect) -> Result<(), Excess> {
        let regex = match SharedRegex::new(text, dialect) {
            Ok(regex) => regex,
            Err(RegexError::TooLarge) => return Err(Excess::Single),
            // The validation of the route reports it.
            Err(RegexError::Syntax(_)) => return Ok(()),
        };
        let size = regex.memory_usage();
        if self.by_id.insert(regex.id(), regex).is_none() {
            self.total_size += size;
        }
        if self.total_size > self.max_total_size { Err(Excess::Total) } else { Ok(()) }
    }
}

impl Excess {
    fn report(self, field: &str, diagnostics: &mut Diagnostics<'_>) {
        let message = match self {
            Excess::Single => format!("invalid regular expression: {}", RegexError::TooLarge),
            Excess::Total => format!(
                "the compiled regular expressions exceed the limit of {} MiB in total",
                MAX_TOTAL_SIZE >> 20
            ),
        };
        let hint = "write `+` instead of large repetition counts such as `{1,999}`, or use `path` \
                    or `path_prefix`";
        diagnostics.error(field, message, hint);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distinct_expressions_count_toward_the_total() {
        let mut budget = RegexBudget { max_total_size: 256 << 10, ..RegexBudget::default() };
        for _ in 0..100 {
            assert_eq!(budget.add("^/budget/[a-z]{999}", Dialect::Path), Ok(()));
        }
        let mut results = (0..8).map(|i| budget.add(&format!("^/{i}/[a-z]{{999}}"), Dialect::Path));
        assert_eq!(results.find(Result::is_err), Some(Err(Excess::Total)));
    }
}
