//! The counts that clients and backends see, and their comparison between two runs.

/// One result of a run.
pub(super) struct Count {
    name: String,
    value: usize,
    expectation: Expectation,
}

#[derive(Clone, Copy, Debug)]
enum Expectation {
    Exactly(usize),
    MaxDifference(usize),
}

impl Count {
    /// A count that must be `expected` in both runs, so that they cannot be wrong in the same way.
    pub(super) fn exactly(name: &str, value: usize, expected: usize) -> Count {
        Count { name: name.to_owned(), value, expectation: Expectation::Exactly(expected) }
    }

    /// A count that may differ between the runs by up to `tolerance`.
    pub(super) fn within(name: &str, value: usize, tolerance: usize) -> Count {
        Count { name: name.to_owned(), value, expectation: Expectation::MaxDifference(tolerance) }
    }
}

/// Describes every count that misses its expectation.
pub(super) fn compare(standalone: &[Count], cluster: &[Count]) -> Result<(), String> {
    assert_eq!(standalone.len(), cluster.len());
    let mut differences = Vec::new();
    for (Count { name, value, expectation }, other) in standalone.iter().zip(cluster) {
        let is_met = match *expectation {
            Expectation::Exactly(expected) => *value == expected && other.value == expected,
            Expectation::MaxDifference(tolerance) => value.abs_diff(other.value) <= tolerance,
        };
        if !is_met {
            let values = format!("one node {value}, cluster {}", other.value);
            differences.push(format!("{name}: {values}, expected {expectation:?}"));
        }
    }
    if differences.is_empty() { Ok(()) } else { Err(differences.join("\n    ")) }
}
