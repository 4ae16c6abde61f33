//! Full-text search: the results page and its excerpts.

mod index;
mod terms;

use std::ops::Range;
use std::sync::LazyLock;

use super::markdown::escape;
use super::pages;
use index::{Entry, Index};
use terms::is_separator;

const MAX_QUERY_BYTES: usize = 200;
const MAX_RESULTS: usize = 30;
/// Bytes of an excerpt before and after the start of the match.
const EXCERPT_BYTES: (usize, usize) = (70, 170);

/// Built by the first search, so that it takes no memory on a node that nobody searches.
static INDEX: LazyLock<Index> = LazyLock::new(|| Index::new(pages::all()));

/// Cuts a query to the supported length.
pub(super) fn truncate(query: &str) -> &str {
    &query[..query.floor_char_boundary(MAX_QUERY_BYTES)]
}

/// The body of the results page.
pub(super) fn render_results(query: &str) -> String {
    let terms = INDEX.parse_query(query);
    let hits = INDEX.search(&terms);
    let summary = match hits.len() {
        _ if terms.is_empty() => "Enter one or more words that name a topic.".to_owned(),
        0 => format!("No section matches “{query}”."),
        1 => format!("1 section matches “{query}”."),
        count @ ..=MAX_RESULTS => format!("{count} sections match “{query}”."),
        count => format!("{count} sections match “{query}”. These are the best {MAX_RESULTS}."),
    };
    let item = |hit: &Entry| {
        let (url, title) = (&hit.url, escape(&hit.title));
        let excerpt = excerpt(&hit.text, |word| INDEX.matches(&terms, word));
        format!("<li><a href=\"{url}\">{title}</a><p>{excerpt}</p></li>")
    };
    let items: String = hits.into_iter().take(MAX_RESULTS).map(item).collect();
    format!("<h1>Search</h1><p>{}</p><ol class=\"results\">{items}</ol>", escape(&summary))
}

/// The byte range of the first of the longest runs of matching words. It is empty if no word matches.
fn longest_match(text: &str, is_match: impl Fn(&str) -> bool) -> Range<usize> {
    let (mut best, mut best_words) = (0..0, 0);
    let (mut run_start, mut run_words) = (0, 0);
    let mut offset = 0;
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        if is_match(word) {
            run_words += 1;
            if run_words > best_words {
                (best, best_words) = (run_start..offset + word.len(), run_words);
            }
        } else {
            (run_start, run_words) = (offset + piece.len(), 0);
        }
        offset += piece.len();
    }
    best
}

/// The text around the longest match, as HTML with the match highlighted.
fn excerpt(text: &str, is_match: impl Fn(&str) -> bool) -> String {
    let Range { start: match_start, end: match_end } = longest_match(text, is_match);
    let mut before =
        &text[text.floor_char_boundary(match_start.saturating_sub(EXCERPT_BYTES.0))..match_start];
    let mut after =
        &text[match_end..text.floor_char_boundary(match_start + EXCERPT_BYTES.1).max(match_end)];
    let (mut leading_ellipsis, mut trailing_ellipsis) = ("", "");
    // Where the excerpt cuts the text, drop the partial word and show an ellipsis.
    if before.len() < match_start {
        (leading_ellipsis, before) =
            ("… ", before.split_once(' ').map_or(before, |(_, words)| words));
    }
    if match_end + after.len() < text.len() {
        (after, trailing_ellipsis) =
            (after.rsplit_once(' ').map_or(after, |(words, _)| words), " …");
    }
    let [before, highlighted, after] = [before, &text[match_start..match_end], after].map(escape);
    format!("{leading_ellipsis}{before}<mark>{highlighted}</mark>{after}{trailing_ellipsis}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn excerpt_highlights_phrase_and_escapes_html() {
        let text = format!("Basic {}<b> Basic Auth & more", "word ".repeat(40));
        let excerpt = excerpt(&text, |word| ["Basic", "Auth"].contains(&word));
        assert!(excerpt.starts_with("… word "), "{excerpt}");
        assert!(excerpt.ends_with("&lt;b&gt; <mark>Basic Auth</mark> &amp; more"), "{excerpt}");
    }

    proptest! {
        /// The only `<` characters in an excerpt are those of `<mark>` and `</mark>`.
        #[test]
        fn excerpts_contain_no_markup_from_any_text_or_query(
            text in "[aA<é€ ]{0,400}",
            query in "[a<é€ ]{0,6}|[é€]{90}",
        ) {
            let excerpt = excerpt(&text, |word| truncate(&query).contains(word));
            prop_assert_eq!(excerpt.matches('<').count(), 2);
        }
    }
}
