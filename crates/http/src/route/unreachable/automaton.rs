//! Path patterns as deterministic automata, which read a path one byte at a time.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use regex_automata::hybrid::LazyStateID;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::util::start;

use super::symbol_set::SymbolSet;

/// The search reached a limit, so its result is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TooComplex;

/// A regular expression with the part of its automaton that searches have built.
pub(super) struct Expression {
    pub(super) dfa: DFA,
    pub(super) cache: RefCell<Cache>,
    pub(super) transitions: RefCell<HashMap<LazyStateID, Transitions>>,
}

/// The states that can follow a state, each with the symbols that lead to it.
pub(super) type Transitions = Rc<[(SymbolSet, State)]>;

pub(super) enum Automaton<'p> {
    Literal { text: Cow<'p, [u8]>, is_prefix: bool },
    Regex(Rc<Expression>),
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum State {
    /// The path matches, however it continues.
    Accepted,
    /// The path does not match, however it continues.
    Rejected,
    /// This many bytes of a literal have been read.
    Offset(usize),
    Regex(LazyStateID),
}

impl Automaton<'_> {
    /// The state after reading `text` as the start of a path.
    pub(super) fn read(&self, text: &[u8]) -> Result<State, TooComplex> {
        let start = match self {
            Automaton::Literal { .. } => State::Offset(0),
            Automaton::Regex(regex) => {
                let start =
                    regex.dfa.start_state(&mut regex.cache.borrow_mut(), &start::Config::new());
                State::Regex(start.map_err(|_| TooComplex)?)
            }
        };
        text.iter().try_fold(start, |state, byte| self.step(state, Some(*byte)))
    }

    /// The state after `byte`, or after the end of the path if it is `None`.
    pub(super) fn step(&self, state: State, byte: Option<u8>) -> Result<State, TooComplex> {
        Ok(match (self, state) {
            (Automaton::Literal { text, is_prefix }, State::Offset(offset)) => {
                match (text.get(offset), byte) {
                    (Some(expected), Some(byte)) if *expected == byte => State::Offset(offset + 1),
                    (None, None) => State::Accepted,
                    (None, Some(b'/')) if *is_prefix => State::Accepted,
                    _ => State::Rejected,
                }
            }
            (Automaton::Regex(regex), State::Regex(id)) => regex.step(id, byte)?,
            // `Accepted` and `Rejected` are final.
            _ => state,
        })
    }
}

impl Expression {
    pub(super) fn step(&self, id: LazyStateID, byte: Option<u8>) -> Result<State, TooComplex> {
        let mut cache = self.cache.borrow_mut();
        let next = match byte {
            Some(byte) => self.dfa.next_state(&mut cache, id, byte),
            None => self.dfa.next_eoi_state(&mut cache, id),
        };
        Ok(match next.map_err(|_| TooComplex)? {
            id if id.is_match() => State::Accepted,
            id if id.is_dead() || byte.is_none() => State::Rejected,
            id => State::Regex(id),
        })
    }
}

/// Writes the state of each automaton after `byte` to `next`.
pub(super) fn step_all(
    automata: &[Automaton<'_>],
    states: &[State],
    byte: Option<u8>,
    next: &mut [State],
) -> Result<(), TooComplex> {
    for (index, automaton) in automata.iter().enumerate() {
        next[index] = automaton.step(states[index], byte)?;
    }
    Ok(())
}
