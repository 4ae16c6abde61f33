//! Arrival times and target nodes, generated in advance from one seed so that the reference bucket
//! and the cluster receive identical load.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The arrival of one client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Arrival {
    /// The time since the start of the run.
    pub(crate) at: Duration,
    /// Which node it is sent to.
    pub(crate) node: usize,
}

/// A period of constant load.
#[derive(Clone, Debug)]
pub(crate) struct Stretch {
    pub(crate) seconds: f64,
    /// Arrivals per second across all nodes.
    pub(crate) rate: f64,
    /// Each node's weight.
    pub(crate) weights: Vec<f64>,
}

/// `rate` arrivals per second for `seconds`, spread evenly over the nodes.
pub(crate) fn even(nodes: usize, rate: f64, seconds: f64) -> Stretch {
    Stretch { seconds, rate, weights: vec![1.0; nodes] }
}

/// Like `even`, with 90% of arrivals at node `to`.
pub(crate) fn skewed(nodes: usize, to: usize, rate: f64, seconds: f64) -> Stretch {
    let other = 0.1 / (nodes - 1) as f64;
    let weights = (0..nodes).map(|node| if node == to { 0.9 } else { other }).collect();
    Stretch { seconds, rate, weights }
}

/// A period without arrivals.
pub(crate) fn idle(nodes: usize, seconds: f64) -> Stretch {
    even(nodes, 0.0, seconds)
}

/// Generates Poisson arrivals (exponential gaps) for each stretch in sequence.
pub(crate) fn draw(seed: u64, stretches: &[Stretch]) -> Vec<Arrival> {
    let mut rng = StdRng::seed_from_u64(seed);
    let (mut all, mut begin) = (Vec::new(), 0.0);
    for stretch in stretches {
        let (end, whole) = (begin + stretch.seconds, stretch.weights.iter().sum::<f64>());
        let mut at = begin;
        loop {
            // The gap is infinite in an idle stretch.
            at += -(1.0 - rng.random::<f64>()).ln() / stretch.rate;
            if at >= end {
                break;
            }
            let mut drawn = rng.random::<f64>() * whole;
            let node = stretch.weights.iter().position(|weight| {
                drawn -= weight;
                drawn < 0.0
            });
            let node = node.unwrap_or(stretch.weights.len() - 1);
            all.push(Arrival { at: Duration::from_secs_f64(at), node });
        }
        begin = end;
    }
    all
}

/// `number` simultaneous arrivals at one node.
pub(crate) fn burst(at: f64, node: usize, number: usize) -> Vec<Arrival> {
    vec![Arrival { at: Duration::from_secs_f64(at), node }; number]
}
