//! Warns about the routes and rules that `tidegate import` has closed.
//!
//! Only the importer's comment distinguishes such a route from a deliberate `respond: 503`.

use crate::error::{ConfigError, file_error};
use crate::syntax::documents::FileTexts;

const MARKER: &str = "# CLOSED by ";
const MESSAGE: &str = "the importer has closed this route or rule, so it rejects all traffic";
const HINT: &str = "finish its translation, and then delete the `CLOSED` comment";

/// Returns one warning for each of the importer's comments.
pub(crate) fn warnings(texts: &FileTexts) -> Vec<ConfigError> {
    let mut warnings = Vec::new();
    for (file, text) in texts {
        for (number, line) in (1..).zip(text.lines()) {
            let comment = line.trim_start();
            if comment.starts_with(MARKER) {
                warnings.push(ConfigError {
                    file: (!file.is_empty()).then(|| file.as_str().into()),
                    line: Some(number),
                    column: Some((line.len() - comment.len()) as u64 + 1),
                    ..file_error(MESSAGE, HINT)
                });
            }
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    #[test]
    fn only_a_route_with_the_comment_gets_a_warning() {
        let text = "rules:\n- listen: 127.0.0.1:80\n  protocol: http\n  routes:\n  \
                    # CLOSED by a:1\n  - respond: 503\n";
        for (text, expected) in [(text, vec![5]), (&*text.replace("CLOSED", "Edited"), vec![])] {
            let warnings = crate::parse(text, "lb.yaml", Path::new("")).unwrap().warnings;
            let lines: Vec<u64> = warnings.iter().filter_map(|warning| warning.line).collect();
            assert_eq!(lines, expected);
        }
    }
}
