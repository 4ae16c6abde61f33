//! Ranks the sections of the manual with BM25F, which favors rare terms and short sections.
//!
//! Sections are stored as sequences of term IDs. A query scans them once for each of its terms and
//! once for each pair of adjacent terms, so `MAX_TERMS` bounds its cost.

use std::collections::{BTreeMap, HashMap};

use super::terms::{is_separator, synonyms, terms};
use crate::manual::markdown::sections;
use crate::manual::pages::Document;

const MAX_TERMS: usize = 12;
/// A shorter term matches only whole words: "CA" does not find "cache".
const MIN_PREFIX_BYTES: usize = 4;
/// The weight of a word that only starts with the term. An exact match weighs 1.
const PREFIX_WEIGHT: f32 = 0.2;
const SYNONYM_WEIGHT: f32 = 0.5;
/// The weight of two terms that are adjacent in both the query and the section.
const PAIR_WEIGHT: f32 = 0.3;
/// The weight of a one-word heading. Each word of a longer heading weighs less.
const HEADING_WEIGHT: f32 = 8.0;
/// A guide explains a topic and links to its reference, so it is the better first result.
const GUIDE_WEIGHT: f32 = 1.1;
/// Applied once for each better section of the same page, so that one page cannot fill the top.
const SAME_PAGE_WEIGHT: f32 = 0.8;
/// BM25's `k1`: the frequency at which a term earns half of its maximum score.
const SATURATION: f32 = 2.0;
/// BM25's `b`: how strongly the length of a text discounts its matches, from 0 to 1.
const LENGTH_PENALTY: f32 = 0.5;

/// The searchable form of a set of pages.
#[derive(Default)]
pub(super) struct Index {
    term_ids: BTreeMap<String, usize>,
    entries: Vec<Entry>,
    /// The mean number of terms in the text of a section.
    mean_length: f32,
}

/// An indexed section.
pub(super) struct Entry {
    pub(super) url: String,
    pub(super) title: String,
    pub(super) text: String,
    document: &'static Document,
    page_terms: Box<[usize]>,
    heading_terms: Box<[usize]>,
    text_terms: Box<[usize]>,
}

/// A term of a query.
pub(super) struct QueryTerm {
    /// How well each indexed term matches, from 0 to 1, by term ID.
    weights: Vec<f32>,
}

impl Index {
    pub(super) fn new(documents: &'static [Document]) -> Index {
        let mut index = Index::default();
        for document in documents {
            let sections = sections(document.text);
            let page = sections.first().map(|first| first.heading.clone()).unwrap_or_default();
            for section in sections {
                let entry = Entry {
                    document,
                    page_terms: index.intern(&page),
                    heading_terms: index.intern(&section.heading),
                    text_terms: index.intern(&section.text),
                    url: format!("{}#{}", document.name(), section.anchor),
                    title: match section.level {
                        1 => section.heading,
                        _ => format!("{page} › {}", section.heading),
                    },
                    text: section.text,
                };
                index.entries.push(entry);
            }
        }
        let total_length: usize = index.entries.iter().map(|entry| entry.text_terms.len()).sum();
        index.mean_length = total_length as f32 / index.entries.len() as f32;
        index
    }

    /// Splits a query into at most `MAX_TERMS` terms.
    pub(super) fn parse_query(&self, query: &str) -> Vec<QueryTerm> {
        let mut query_terms = Vec::new();
        for word in query.to_lowercase().split(is_separator) {
            // A known key or metric stays whole, because its parts would match unrelated sections.
            if word.contains('_') && self.ids_with_prefix(word).next().is_some() {
                query_terms.push(word.to_owned());
            } else {
                query_terms.extend(terms(word));
            }
        }
        query_terms.iter().take(MAX_TERMS).map(|term| self.expand(term)).collect()
    }

    /// The sections that match any term of `query`, best first.
    pub(super) fn search(&self, query: &[QueryTerm]) -> Vec<&Entry> {
        let mut scores = vec![0.0_f32; self.entries.len()];
        for (length, weight) in [(1, 1.0), (2, PAIR_WEIGHT)] {
            for phrase in query.windows(length) {
                self.add_scores(phrase, weight, &mut scores);
            }
        }
        let mut hits: Vec<(f32, &Entry)> =
            scores.into_iter().zip(&self.entries).filter(|(score, _)| *score > 0.0).collect();
        hits.sort_by(|a, b| b.0.total_cmp(&a.0));
        let mut page_weights: HashMap<&str, f32> = HashMap::new();
        for (score, entry) in &mut hits {
            let initial = if entry.document.is_guide() { GUIDE_WEIGHT } else { 1.0 };
            let weight = page_weights.entry(entry.document.path).or_insert(initial);
            *score *= *weight;
            *weight *= SAME_PAGE_WEIGHT;
        }
        hits.sort_by(|a, b| b.0.total_cmp(&a.0));
        hits.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Whether a word of a section matches any term of `query`.
    pub(super) fn matches(&self, query: &[QueryTerm], word: &str) -> bool {
        let mut ids = terms(word).into_iter().filter_map(|term| self.term_ids.get(&term).copied());
        ids.any(|id| query.iter().any(|term| term.weights[id] > 0.0))
    }

    /// Converts `text` to term IDs, and assigns an ID to each new term.
    fn intern(&mut self, text: &str) -> Box<[usize]> {
        let ids = terms(text).into_iter().map(|term| {
            let next_id = self.term_ids.len();
            *self.term_ids.entry(term).or_insert(next_id)
        });
        ids.collect()
    }

    fn ids_with_prefix(&self, prefix: &str) -> impl Iterator<Item = usize> {
        let candidates = self.term_ids.range(prefix.to_owned()..);
        candidates.take_while(move |(term, _)| term.starts_with(prefix)).map(|(_, id)| *id)
    }

    /// Matches `term` to its completions, its synonyms and itself.
    fn expand(&self, term: &str) -> QueryTerm {
        let mut weights = vec![0.0; self.term_ids.len()];
        if term.len() >= MIN_PREFIX_BYTES {
            for id in self.ids_with_prefix(term) {
                weights[id] = PREFIX_WEIGHT;
            }
        }
        for synonym in synonyms(term) {
            if let Some(&id) = self.term_ids.get(&synonym) {
                weights[id] = SYNONYM_WEIGHT;
            }
        }
        if let Some(&id) = self.term_ids.get(term) {
            weights[id] = 1.0;
        }
        QueryTerm { weights }
    }

    /// Adds each section's score for `phrase` to `scores`.
    fn add_scores(&self, phrase: &[QueryTerm], weight: f32, scores: &mut [f32]) {
        let frequencies: Vec<f32> =
            self.entries.iter().map(|entry| self.frequency(entry, phrase)).collect();
        // A weak match counts as part of a section, so that synonyms dilute a rare term less.
        let matching: f32 = frequencies.iter().map(|frequency| frequency.min(1.0)).sum();
        let rarity = ((self.entries.len() + 1) as f32 / (matching + 0.5)).ln();
        for (score, frequency) in scores.iter_mut().zip(frequencies) {
            *score += weight * rarity * frequency / (frequency + SATURATION);
        }
    }

    /// The weighted number of times that `phrase` occurs in a section and in its page's title.
    fn frequency(&self, entry: &Entry, phrase: &[QueryTerm]) -> f32 {
        let heading_weight = HEADING_WEIGHT / (entry.heading_terms.len().max(1) as f32).sqrt();
        let relative_length = entry.text_terms.len() as f32 / self.mean_length;
        let text_weight = 1.0 / (1.0 - LENGTH_PENALTY + LENGTH_PENALTY * relative_length);
        occurrences(phrase, &entry.page_terms)
            + heading_weight * occurrences(phrase, &entry.heading_terms)
            + text_weight * occurrences(phrase, &entry.text_terms)
    }
}

/// Counts `phrase` in a sequence of term IDs. An inexact match counts as a fraction.
fn occurrences(phrase: &[QueryTerm], ids: &[usize]) -> f32 {
    let match_weight = |window: &[usize]| -> f32 {
        phrase.iter().zip(window).map(|(term, id)| term.weights[*id]).product()
    };
    ids.windows(phrase.len()).map(match_weight).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOCUMENTS: &[Document] = &[
        Document { path: "reference/x", text: "# X\n## One\nqueue\n## Two\n`max_body` cache" },
        Document { path: "y", text: "# Y\n## One\nqueue\n## Two\nqueue\n## Cache\nbackend" },
        Document { path: "z", text: "# Z\n## One\nbody max\n## Two\nupstream" },
    ];

    fn urls(query: &str) -> Vec<String> {
        let index = Index::new(DOCUMENTS);
        index.search(&index.parse_query(query)).iter().map(|entry| entry.url.clone()).collect()
    }

    #[test]
    fn headings_rank_first_and_unknown_words_are_ignored() {
        assert_eq!(urls("how do I use xyzzy caching?"), ["y#cache", "reference-x#two"]);
        assert!(urls("xyzzy").is_empty());
    }

    #[test]
    fn guides_rank_first_but_one_page_does_not_fill_the_top() {
        assert_eq!(urls("queue"), ["y#one", "reference-x#one", "y#two"]);
    }

    #[test]
    fn synonyms_rank_below_exact_matches() {
        assert_eq!(urls("upstream"), ["z#two", "y#cache"]);
    }

    #[test]
    fn only_long_terms_match_prefixes() {
        assert_eq!(urls("upstr"), ["z#two"]);
        assert!(urls("ca").is_empty());
    }

    #[test]
    fn only_unknown_identifiers_match_by_their_parts() {
        assert_eq!(urls("`max_body`"), ["reference-x#two"]);
        assert_eq!(urls("body_size"), ["z#one", "reference-x#two"]);
    }

    #[test]
    fn query_terms_are_bounded() {
        assert_eq!(Index::new(DOCUMENTS).parse_query(&"x_y ".repeat(50)).len(), MAX_TERMS);
    }
}
