//! Full-text search. The manual is small enough to scan for each query, so no index stays in memory.

use std::cmp::Reverse;

use super::markdown::{Section, escape, sections};
use super::pages;

const MAX_QUERY_BYTES: usize = 200;
const MAX_TERMS: usize = 8;
const MAX_RESULTS: usize = 30;
/// Bytes of an excerpt before and after the start of the first match.
const EXCERPT: (usize, usize) = (70, 170);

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
pub(super) fn results(query: &str) -> String {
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
    for document in pages::ALL {
        let sections = sections(document.text);
        let page = sections.first().map(|first| first.heading.clone()).unwrap_or_default();
        for section in sections {
            let Some(score) = score(&page, &section, &terms) else { continue };
            let title = match section.level {
                1 => section.heading,
                _ => format!("{page} › {}", section.heading),
            };
            let url = format!("{}#{}", document.name, section.anchor);
            hits.push(Hit { url, title, text: section.text, score });
        }
    }
    hits.sort_by_key(|hit| Reverse(hit.score));
    hits
}

/// Only ASCII is folded, so that offsets in the folded text are valid in the original.
fn terms(query: &str) -> Vec<String> {
    let words = query.split_whitespace().map(|word| word.trim_matches(['"', '`']));
    words.filter(|word| !word.is_empty()).take(MAX_TERMS).map(str::to_ascii_lowercase).collect()
}

/// Ranks a match in the heading above one in the page title or the text, and a phrase above
/// scattered words. Returns `None` if a term is missing.
fn score(page: &str, section: &Section, terms: &[String]) -> Option<usize> {
    let [page, heading, text] =
        [page, &section.heading, &section.text].map(str::to_ascii_lowercase);
    let weigh = |term: &str| {
        let count = |text: &str, max: usize| matches(text, term).take(max).count();
        12 * count(&heading, 1) + 4 * count(&page, 1) + count(&text, 6)
    };
    let words = terms.iter().map(|term| Some(weigh(term)).filter(|weight| *weight > 0));
    Some(words.sum::<Option<usize>>()? + 2 * weigh(&terms.join(" ")))
}

/// The offsets at which a word of `text` starts with `term`. A term of one or two characters must be
/// the whole word: "CA" does not find "cache".
fn matches<'a>(text: &'a str, term: &'a str) -> impl Iterator<Item = usize> + 'a {
    text.match_indices(term).map(|(at, _)| at).filter(move |at| {
        let starts_word = !text[..*at].ends_with(char::is_alphanumeric);
        let ends_word = !text[at + term.len()..].starts_with(char::is_alphanumeric);
        starts_word && (ends_word || term.len() > 2)
    })
}

/// The text around the first match, as HTML with the match highlighted.
fn excerpt(text: &str, terms: &[String]) -> String {
    let folded = text.to_ascii_lowercase();
    let phrase = terms.join(" ");
    let first = |term: &String| matches(&folded, term).next().map(|at| (at, at + term.len()));
    let (from, to) = [&phrase].into_iter().chain(terms).find_map(first).unwrap_or_default();
    let mut before = &text[text.floor_char_boundary(from.saturating_sub(EXCERPT.0))..from];
    let mut after = &text[to..text.floor_char_boundary(from + EXCERPT.1).max(to)];
    let (mut open, mut close) = ("", "");
    if before.len() < from {
        (open, before) = ("… ", before.split_once(' ').map_or(before, |(_, words)| words));
    }
    if to + after.len() < text.len() {
        (after, close) = (after.rsplit_once(' ').map_or(after, |(words, _)| words), " …");
    }
    let [before, found, after] = [before, &text[from..to], after].map(escape);
    format!("{open}{before}<mark>{found}</mark>{after}{close}")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn terms_match_at_the_start_of_words_and_short_terms_match_whole_words() {
        let found = |text, term| matches(text, term).collect::<Vec<_>>();
        assert_eq!(found("cache, client_ca, local ca", "ca"), [14, 24]);
        assert_eq!(found("reloads preload", "reload"), [0]);
    }

    #[test]
    fn an_excerpt_highlights_the_phrase_and_escapes_the_text() {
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
