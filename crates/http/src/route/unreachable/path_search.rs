//! Searches for a path that matches some patterns and not others.
//!
//! Each pattern is a deterministic automaton. A breadth-first search runs them side by side, so it
//! finds the shortest such path or proves that there is none. In most states, the automata treat
//! nearly all bytes alike, so the search tries only one byte of each such class.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::iter::successors;
use std::rc::Rc;

use regex_automata::hybrid::LazyStateID;

use super::automaton::{Automaton, Expression, State, TooComplex, Transitions, step_all};
use super::symbol_set::SymbolSet;
use crate::route::PathPattern;
use crate::uri::path::{PathMatching, push_encoded};

/// The characters of normalized paths. Example paths prefer the earlier ones.
const ALPHABET: &[u8] =
    b"abcdefghijklmnopqrstuvwxyz0123456789/.-_ABCDEFGHIJKLMNOPQRSTUVWXYZ~%!$&'()*+,;=:@[]^|";
/// Maximum number of combined states in one search.
const MAX_STATES: usize = 2000;
/// Maximum total size of the search caches that are kept.
const MAX_CACHE_BYTES: usize = 64 << 20;
/// The caches are measured after this many uses.
const CACHE_CHECK_INTERVAL: usize = 256;
/// Maximum number of search results that are kept.
const MAX_RESULTS: usize = 4096;
/// Maximum number of excluded patterns in a search whose result is kept.
const MAX_EXCLUDED_IN_RESULT: usize = 16;
/// Maximum length of the stem of an expression.
const MAX_STEM_LEN: usize = 256;

/// Runs searches, and keeps the compiled expressions between them. It takes and returns paths in their
/// comparable form, whereas the automata read the bytes that expressions search.
pub(super) struct PathSearch<'p> {
    matching: PathMatching,
    alphabet: Vec<u8>,
    /// The index of each byte in `alphabet`.
    symbols: Vec<Option<usize>>,
    compiled: HashMap<&'p str, Rc<Expression>>,
    /// How often `compiled` has been used.
    cache_uses: usize,
    /// The stem of each expression.
    stems: HashMap<&'p str, String>,
    /// Sites with the same routes cause the same searches.
    results: HashMap<Query<'p>, Result<Option<String>, TooComplex>>,
    /// The work of all searches. A step advances one automaton.
    pub(super) steps: usize,
}

/// The arguments of a search. Each pattern is given by its modifier and its text.
#[derive(PartialEq, Eq, Hash)]
struct Query<'p> {
    stem: String,
    required: Vec<(&'static str, &'p str)>,
    excluded: Vec<(&'static str, &'p str)>,
}

/// A path that the search has reached.
struct Node {
    /// The index of the node that this path extends, and the added byte.
    previous: Option<(usize, u8)>,
    states: Rc<[State]>,
}

impl<'p> PathSearch<'p> {
    /// Prepares searches among the paths without a newline. The ambiguity check keeps a newline from
    /// bypassing a route.
    pub(super) fn new(matching: PathMatching) -> Self {
        let mut alphabet = ALPHABET.to_vec();
        if matching == PathMatching::Decoded {
            let others = (b' '..=u8::MAX).chain(1..b' ');
            alphabet.extend(others.filter(|byte| *byte != b'\n' && !ALPHABET.contains(byte)));
        }
        let mut symbols = vec![None; 256];
        for (index, byte) in alphabet.iter().enumerate() {
            symbols[usize::from(*byte)] = Some(index);
        }
        PathSearch {
            matching,
            alphabet,
            symbols,
            compiled: HashMap::new(),
            cache_uses: 0,
            stems: HashMap::new(),
            results: HashMap::new(),
            steps: 0,
        }
    }

    /// Extends the searches to the decoded paths that have a newline.
    pub(super) fn with_newlines(mut self) -> Self {
        if self.matching == PathMatching::Decoded {
            self.symbols[usize::from(b'\n')] = Some(self.alphabet.len());
            self.alphabet.push(b'\n');
        }
        self
    }

    /// A text with which every path that matches `pattern` starts.
    pub(super) fn stem(&mut self, pattern: &'p PathPattern) -> String {
        match pattern {
            PathPattern::Any => "/".to_owned(),
            PathPattern::Exact(text) | PathPattern::Prefix(text) => text.clone(),
            PathPattern::Regex(regex) => {
                if let Some(stem) = self.stems.get(regex.as_str()) {
                    return stem.clone();
                }
                let stem =
                    self.compile(pattern).and_then(|automaton| self.common_start(&automaton));
                let stem = stem.unwrap_or_else(|TooComplex| "/".to_owned());
                self.stems.insert(regex.as_str(), stem.clone());
                stem
            }
        }
    }

    /// Finds a path that starts with `stem`, and matches all `required` and no `excluded` patterns.
    pub(super) fn find(
        &mut self,
        stem: &str,
        required: &[&'p PathPattern],
        excluded: &[&'p PathPattern],
    ) -> Result<Option<String>, TooComplex> {
        if excluded.len() > MAX_EXCLUDED_IN_RESULT {
            return self.search(stem, required, excluded);
        }
        let query = Query {
            stem: stem.to_owned(),
            required: required.iter().map(|&pattern| pattern.modifier_and_text()).collect(),
            excluded: excluded.iter().map(|&pattern| pattern.modifier_and_text()).collect(),
        };
        if let Some(result) = self.results.get(&query) {
            return result.clone();
        }
        let result = self.search(stem, required, excluded);
        if self.results.len() == MAX_RESULTS {
            self.results.clear();
        }
        self.results.insert(query, result.clone());
        result
    }

    fn search(
        &mut self,
        stem: &str,
        required: &[&'p PathPattern],
        excluded: &[&'p PathPattern],
    ) -> Result<Option<String>, TooComplex> {
        let automata = required.iter().chain(excluded).map(|pattern| self.compile(pattern));
        let automata = automata.collect::<Result<Vec<_>, _>>()?;
        let is_viable = |states: &[State]| {
            let (required, excluded) = states.split_at(required.len());
            !required.contains(&State::Rejected) && !excluded.contains(&State::Accepted)
        };
        let subject = self.matching.subject(stem);
        let start = automata.iter().map(|automaton| automaton.read(&subject));
        let mut next = start.collect::<Result<Vec<_>, _>>()?;
        // The nodes that have not been visited yet are the queue of a breadth-first search.
        let mut nodes = Vec::new();
        if is_viable(&next) {
            nodes.push(Node { previous: None, states: Rc::from(&next[..]) });
        }
        // A slash cannot follow a slash, so the states after one are kept apart.
        let mut seen = [HashSet::<Rc<[State]>>::new(), HashSet::new()];
        let mut classes = Vec::new();
        for index in 0..MAX_STATES {
            let Some(node) = nodes.get(index) else { return Ok(None) };
            let states = Rc::clone(&node.states);
            let ends_in_slash = node.previous.map_or(stem.ends_with('/'), |(_, byte)| byte == b'/');
            self.steps += automata.len();
            // At the end of the path, each automaton accepts or rejects.
            step_all(&automata, &states, None, &mut next)?;
            if is_viable(&next) {
                return Ok(Some(self.path_of(stem, &nodes, index)));
            }
            self.start_classes(ends_in_slash, &mut classes);
            for (position, (automaton, state)) in automata.iter().zip(&*states).enumerate() {
                let dead_end =
                    if position < required.len() { State::Rejected } else { State::Accepted };
                self.split_classes(automaton, *state, dead_end, &mut classes)?;
            }
            classes.sort_unstable_by_key(|class| class.first());
            for symbol in classes.iter().filter_map(|class| class.first()) {
                let byte = self.alphabet[symbol];
                step_all(&automata, &states, Some(byte), &mut next)?;
                let states: Rc<[State]> = Rc::from(&next[..]);
                if seen[usize::from(byte == b'/')].insert(Rc::clone(&states)) {
                    nodes.push(Node { previous: Some((index, byte)), states });
                }
            }
        }
        Err(TooComplex)
    }

    /// Sets `classes` to the symbols that can follow a path. The slash is a class of its own.
    fn start_classes(&self, ends_in_slash: bool, classes: &mut Vec<SymbolSet>) {
        let slash = self.symbol_of(b'/');
        classes.clear();
        classes.push(SymbolSet::below(self.alphabet.len()).without(slash));
        if !ends_in_slash {
            classes.push(slash);
        }
    }

    /// Splits `classes` until the symbols of each class lead `automaton` from `state` to the same
    /// state. Removes the symbols that lead to `dead_end`.
    fn split_classes(
        &mut self,
        automaton: &Automaton<'_>,
        state: State,
        dead_end: State,
        classes: &mut Vec<SymbolSet>,
    ) -> Result<(), TooComplex> {
        let all = SymbolSet::below(self.alphabet.len());
        let (of_literal, of_regex);
        let transitions: &[(SymbolSet, State)] = match (automaton, state) {
            (Automaton::Literal { text, .. }, State::Offset(offset)) => {
                // Only a slash can follow the whole text.
                let byte = text.get(offset).copied().unwrap_or(b'/');
                let (expected, next) = (self.symbol_of(byte), automaton.step(state, Some(byte))?);
                of_literal = [(expected, next), (all.without(expected), State::Rejected)];
                &of_literal
            }
            (Automaton::Regex(regex), State::Regex(id)) => {
                of_regex = self.transitions(regex, id)?;
                &of_regex
            }
            // `Accepted` and `Rejected` are final.
            _ => return Ok(()),
        };
        let count = classes.len();
        for index in 0..count {
            for (symbols, next) in transitions {
                let class = classes[index].intersection(*symbols);
                if *next != dead_end && class.first().is_some() {
                    classes.push(class);
                }
            }
        }
        classes.drain(..count);
        Ok(())
    }

    /// The transitions of `regex` from the state `id`, which are computed only once.
    fn transitions(
        &mut self,
        regex: &Expression,
        id: LazyStateID,
    ) -> Result<Transitions, TooComplex> {
        if let Some(known) = regex.transitions.borrow().get(&id) {
            return Ok(Rc::clone(known));
        }
        self.steps += self.alphabet.len();
        let mut found: Vec<(SymbolSet, State)> = Vec::new();
        for (index, byte) in self.alphabet.iter().enumerate() {
            let (symbol, next) = (SymbolSet::of(index), regex.step(id, Some(*byte))?);
            match found.iter_mut().find(|(_, known)| *known == next) {
                Some((symbols, _)) => *symbols = symbols.union(symbol),
                None => found.push((symbol, next)),
            }
        }
        let found = Transitions::from(found);
        regex.transitions.borrow_mut().insert(id, Rc::clone(&found));
        Ok(found)
    }

    /// The set that contains only `byte`. It is empty if no path can have that byte.
    fn symbol_of(&self, byte: u8) -> SymbolSet {
        self.symbols[usize::from(byte)].map(SymbolSet::of).unwrap_or_default()
    }

    /// The path of the node at `index`, in a search that started with `stem`.
    fn path_of(&self, stem: &str, nodes: &[Node], index: usize) -> String {
        let steps = successors(nodes[index].previous, |(previous, _)| nodes[*previous].previous);
        let bytes = Vec::from_iter(steps.map(|(_, byte)| byte));
        bytes.into_iter().rev().fold(stem.to_owned(), |path, byte| self.extended(path, byte))
    }

    /// Returns an automaton that matches the same paths as `pattern`. Regular expressions are cached
    /// until their caches exceed `MAX_CACHE_BYTES`.
    fn compile(&mut self, pattern: &'p PathPattern) -> Result<Automaton<'p>, TooComplex> {
        let matching = self.matching;
        let literal = |text: &'p str, is_prefix| Automaton::Literal {
            text: matching.subject(text),
            is_prefix,
        };
        let regex = match pattern {
            PathPattern::Any => return Ok(literal("", true)),
            PathPattern::Prefix(text) => return Ok(literal(text, true)),
            PathPattern::Exact(text) => return Ok(literal(text, false)),
            PathPattern::Regex(regex) => &regex.compiled,
        };
        let text = regex.pattern();
        self.cache_uses += 1;
        if self.cache_uses.is_multiple_of(CACHE_CHECK_INTERVAL) {
            let sizes = self.compiled.values().map(|regex| regex.cache.borrow().memory_usage());
            if sizes.sum::<usize>() > MAX_CACHE_BYTES {
                self.compiled.clear();
            }
        }
        if !self.compiled.contains_key(text) {
            let dfa = regex.dfa().ok_or(TooComplex)?.clone();
            let cache = RefCell::new(dfa.create_cache());
            let transitions = RefCell::default();
            self.compiled.insert(text, Rc::new(Expression { dfa, cache, transitions }));
        }
        Ok(Automaton::Regex(Rc::clone(&self.compiled[text])))
    }

    /// Returns the prefix that all paths which match `automaton` share, up to `MAX_STEM_LEN` bytes. It
    /// ends where a path could end, or could continue in more than one way.
    fn common_start(&self, automaton: &Automaton<'_>) -> Result<String, TooComplex> {
        let (mut stem, mut state) = ("/".to_owned(), automaton.read(b"/")?);
        while stem.len() < MAX_STEM_LEN && automaton.step(state, None)? == State::Rejected {
            let mut viable = next_bytes(&self.alphabet, &stem)
                .filter(|byte| automaton.step(state, Some(*byte)) != Ok(State::Rejected));
            let (Some(byte), None) = (viable.next(), viable.next()) else { break };
            state = automaton.step(state, Some(byte))?;
            stem = self.extended(stem, byte);
        }
        Ok(stem)
    }

    /// Returns `path` followed by the comparable form of `byte`.
    fn extended(&self, mut path: String, byte: u8) -> String {
        match self.matching {
            PathMatching::Normalized => path.push(char::from(byte)),
            PathMatching::Decoded => push_encoded(&mut path, &[byte]),
        }
        path
    }
}

/// The bytes of `alphabet` that can follow `path`.
fn next_bytes<'a>(alphabet: &'a [u8], path: &str) -> impl Iterator<Item = u8> + use<'a> {
    let ends_in_slash = path.ends_with('/');
    alphabet.iter().copied().filter(move |byte| !(ends_in_slash && *byte == b'/'))
}
