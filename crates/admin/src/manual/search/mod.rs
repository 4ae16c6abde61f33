//! Full-text search. The manual is small enough to scan for each query, so no index stays in memory.

use std::cmp::Reverse;

use super::markdown::{Section, escape, sections};
use super::pages;

const MAX_QUERY_BYTES: usize = 200;
const MAX_TERMS: usize = 8;
const MAX_RESULTS: usize = 30;
/// A guide explains a topic and links to its reference, so it is the better first result.
const GUIDE_WEIGHT: usize = 2;
/// Bytes of an excerpt before and after the start of the first match.
const EXCERPT_BYTES: (usize, usize) = (70, 170);

/// A section that contains every term of the query.
pub(super) struct Hit {
    pub(super) url: String,
    title: String,
    text: String,
    score: usize,
}

/// Cuts a query to the supported length.
pub(super) fn truncate(query: &str) -> &str {
    &query[..query.floor_char_boundary(MAX_QUERY_BYTES)]
}

/// The body of the results page.
pub(super) fn render_results(query: &str) -> String {
    let (hits, terms) = (search(query), terms(query));
    let summary = match hits.len() {
        _ if terms.is_empty() => "Enter one or more words in the search field.".to_owned(),
        0 => format!("No section matches “{query}”."),
        1 => format!("1 section matches “{query}”."),
        count @ ..=MAX_RESULTS => format!("{count} sections match “{query}”."),
        count => format!("{count} sections match “{query}”. These are the best {MAX_RESULTS}."),
    };
    let item = |hit: &Hit| {
        let (url, title, excerpt) = (&hit.url, escape(&hit.title), excerpt(&hit.text, &terms));
        format!("<li><a href=\"{url}\">{title}</a><p>{excerpt}</p></li>")
    };
    let items: String = hits.iter().take(MAX_RESULTS).map(item).collect();
    format!("<h1>Search</h1><p>{}</p><ol class=\"results\">{items}</ol>", escape(&summary))
}

/// All matching sections, best first.
pub(super) fn search(query: &str) -> Vec<Hit> {
    let terms = terms(query);
    if terms.is_empty() {
        return Vec::new();
    }
    let mut hits = Vec::new();
    for document in pages::all() {
        let sections = sections(document.text);
        let page = sections.first().map(|first| first.heading.clone()).unwrap_or_default();
        for section in sections {
            let Some(score) = score(&page, &section, &terms) else { continue };
            let score = if document.is_guide() { GUIDE_WEIGHT * score } else { score };
            let title = match section.level {
                1 => section.heading,
                _ => format!("{page} › {}", section.heading),
            };
            let url = format!("{}#{}", document.name(), section.anchor);
            hits.push(Hit { url, title, text: section.text, score });
        }
    }
    hits.sort_by_key(|hit| Reverse(hit.score));
    hits
}

/// Splits a query into lowercase terms. Only ASCII is folded, so that offsets in the folded text
/// are valid in the original.
fn terms(query: &str) -> Vec<String> {
    let words = query.split_whitespace().map(|word| word.trim_matches(['"', '`']));
    words.filter(|word| !word.is_empty()).take(MAX_TERMS).map(str::to_ascii_lowercase).collect()
}

/// Scores a section of the page titled `page`. Each term earns 12 points in the heading, 4 in the
/// page title, and 1 for each of up to 6 occurrences in the text. The whole phrase is scored in the
/// same way, and added twice. Returns `None` if any term is missing.
fn score(page: &str, section: &Section, terms: &[String]) -> Option<usize> {
    let [page, heading, text] =
        [page, &section.heading, &section.text].map(str::to_ascii_lowercase);
    let term_score = |term: &str| {
        let count = |text: &str, max: usize| match_offsets(text, term).take(max).count();
        12 * count(&heading, 1) + 4 * count(&page, 1) + count(&text, 6)
    };
    let term_scores = terms.iter().map(|term| Some(term_score(term)).filter(|weight| *weight > 0));
    Some(term_scores.sum::<Option<usize>>()? + 2 * term_score(&terms.join(" ")))
}

/// The offsets at which a word of `text` starts with `term`. A term of one or two characters must be
/// the whole word: "CA" does not find "cache".
fn match_offsets<'a>(text: &'a str, term: &'a str) -> impl Iterator<Item = usize> + 'a {
    text.match_indices(term).map(|(offset, _)| offset).filter(move |offset| {
        let starts_word = !text[..*offset].ends_with(char::is_alphanumeric);
        let ends_word = !text[offset + term.len()..].starts_with(char::is_alphanumeric);
        starts_word && (ends_word || term.len() > 2)
    })
}

/// The text around the first match, as HTML with the match highlighted.
fn excerpt(text: &str, terms: &[String]) -> String {
    let folded = text.to_ascii_lowercase();
    let phrase = terms.join(" ");
    let first_match = |term: &String| {
        match_offsets(&folded, term).next().map(|offset| (offset, offset + term.len()))
    };
    let (match_start, match_end) =
        [&phrase].into_iter().chain(terms).find_map(first_match).unwrap_or_default();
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
    fn terms_match_word_prefixes_and_short_terms_whole_words() {
        let offsets = |text, term| match_offsets(text, term).collect::<Vec<_>>();
        assert_eq!(offsets("cache, client_ca, local ca", "ca"), [14, 24]);
        assert_eq!(offsets("reloads preload", "reload"), [0]);
    }

    #[test]
    fn excerpt_highlights_phrase_and_escapes_html() {
        let text = format!("Basic {}<b> Basic Auth & more", "word ".repeat(40));
        let excerpt = excerpt(&text, &terms("basic auth"));
        assert!(excerpt.starts_with("… word "), "{excerpt}");
        assert!(excerpt.ends_with("&lt;b&gt; <mark>Basic Auth</mark> &amp; more"), "{excerpt}");
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        /// The only `<` characters in an excerpt are those of `<mark>` and `</mark>`.
        #[test]
        fn excerpts_contain_no_markup_from_any_text_or_query(
            text in "[aA<é€ ]{0,400}",
            query in "[a<é€ ]{0,6}|[é€]{90}",
        ) {
            let excerpt = excerpt(&text, &terms(truncate(&query)));
            prop_assert_eq!(excerpt.matches('<').count(), 2);
        }
    }
}
