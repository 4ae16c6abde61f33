//! Numbers reporters, so that a row of an owner table can identify its actor in two bytes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::owner_table::Reporter;
use crate::base::Actor;

/// A number is reused once its actor has been silent this long and no row refers to it.
const KEPT: Duration = Duration::from_secs(60);

/// Actors and their numbers.
#[derive(Debug, Default)]
pub struct Reporters {
    actors: Vec<Option<Actor>>,
    numbers: BTreeMap<Actor, (Reporter, Instant)>,
    free: Vec<Reporter>,
}

impl Reporters {
    /// Returns the number of `actor` and marks it active, or `None` if no numbers are left.
    pub fn number(&mut self, now: Instant, actor: Actor) -> Option<Reporter> {
        if let Some((number, last_report)) = self.numbers.get_mut(&actor) {
            *last_report = now;
            return Some(*number);
        }
        let number = match self.free.pop() {
            Some(number) => number,
            None if self.actors.len() < Reporter::MOST => {
                self.actors.push(None);
                Reporter(self.actors.len() as u16 - 1)
            }
            None => return None,
        };
        self.actors[usize::from(number.0)] = Some(actor);
        self.numbers.insert(actor, (number, now));
        Some(number)
    }

    /// The actor that has `number`.
    pub fn actor(&self, number: Reporter) -> Option<Actor> {
        self.actors.get(usize::from(number.0)).copied().flatten()
    }

    /// Frees the numbers of long-silent actors, unless they are still `in_use`.
    pub fn forget_silent(&mut self, now: Instant, in_use: impl Fn(Reporter) -> bool) {
        let (actors, free) = (&mut self.actors, &mut self.free);
        self.numbers.retain(|_, (number, last_report)| {
            let kept = now.saturating_duration_since(*last_report) <= KEPT || in_use(*number);
            if !kept {
                actors[usize::from(number.0)] = None;
                free.push(*number);
            }
            kept
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{BootId, NodeId, time};

    fn actor(node: u64) -> Actor {
        Actor { node: NodeId(node), boot: BootId::new(1) }
    }

    #[test]
    fn a_number_is_kept_while_its_actor_reports_or_a_row_names_it() {
        let start = time::now();
        let mut reporters = Reporters::default();
        let first = reporters.number(start, actor(1)).unwrap();
        let second = reporters.number(start, actor(2)).unwrap();
        assert_ne!(first, second);
        let later = start + KEPT;
        assert_eq!(reporters.number(later, actor(1)), Some(first));
        reporters.forget_silent(later + Duration::from_millis(1), |number| number == second);
        assert_eq!(reporters.actor(second), Some(actor(2)));
        reporters.forget_silent(later + Duration::from_millis(1), |_| false);
        assert_eq!((reporters.actor(first), reporters.actor(second)), (Some(actor(1)), None));
        assert_eq!(reporters.number(later, actor(3)), Some(second));
    }

    #[test]
    fn numbers_are_bounded() {
        let (start, mut reporters) = (time::now(), Reporters::default());
        for node in 0..Reporter::MOST as u64 {
            assert!(reporters.number(start, actor(node)).is_some());
        }
        assert_eq!(reporters.number(start, actor(u64::MAX)), None);
    }
}
