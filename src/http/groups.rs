//! Weighted backend groups that share the requests of a route.

/// Whether any group can serve requests, given each group's weight and number of usable backends.
/// One group is enough, because groups fail over to each other.
pub fn is_served(groups: impl IntoIterator<Item = (u32, usize)>) -> bool {
    groups.into_iter().any(|(weight, usable)| weight > 0 && usable > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_group_with_weight_and_a_backend_serves_for_all() {
        assert!(is_served([(90, 0), (10, 1)]));
        assert!(!is_served([(90, 0), (10, 0)]));
        assert!(!is_served([(1, 0), (0, 3)]), "nothing is sent to the second");
        assert!(!is_served([]));
    }
}
