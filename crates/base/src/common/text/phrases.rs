//! Lists and counts for messages.

use std::fmt::Display;

/// Comma-separated names. Names after the first ten are only counted.
pub fn list(names: &[String]) -> String {
    list_up_to(10, names)
}

/// Comma-separated names for use in a sentence. Names after the first three are only counted.
pub fn short_list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    list_up_to(3, names)
}

/// The first `max` items and the number of the others: `a, b and 3 more`.
pub fn list_up_to(max: usize, items: impl IntoIterator<Item: Display>) -> String {
    let mut items = items.into_iter();
    let listed = Vec::from_iter(items.by_ref().take(max).map(|item| item.to_string())).join(", ");
    match items.count() {
        0 => listed,
        omitted => format!("{listed} and {omitted} more"),
    }
}

/// The first of several problems and the number of the others: `a (and 3 more in the log)`.
/// `location` is where the reader finds them, if anywhere.
pub fn first_problem(
    problems: impl IntoIterator<Item: Display>,
    location: Option<&str>,
) -> Option<String> {
    let mut problems = problems.into_iter();
    let first = problems.next()?;
    Some(match (problems.count(), location) {
        (0, _) => first.to_string(),
        (omitted, None) => format!("{first} (and {omitted} more)"),
        (omitted, Some(location)) => format!("{first} (and {omitted} more in {location})"),
    })
}

/// A count with its noun: `1 rule`, `2 rules`.
pub fn pluralize(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    format!("{count} {noun}{}", if count == "1" { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_shortened() {
        let names: Vec<String> = (1..=12).map(|n| n.to_string()).collect();
        assert_eq!(list(&names[..10]), "1, 2, 3, 4, 5, 6, 7, 8, 9, 10");
        assert_eq!(list(&names), "1, 2, 3, 4, 5, 6, 7, 8, 9, 10 and 2 more");
        assert_eq!(short_list(["a", "b", "c", "d"]), "a, b, c and 1 more");
    }

    #[test]
    fn further_problems_are_counted() {
        assert_eq!(first_problem([""; 0], None), None);
        assert_eq!(first_problem(["a"], Some("the log")).unwrap(), "a");
        assert_eq!(first_problem(["a", "b"], None).unwrap(), "a (and 1 more)");
        assert_eq!(
            first_problem(["a", "b"], Some("the log")).unwrap(),
            "a (and 1 more in the log)"
        );
    }

    #[test]
    fn only_one_is_singular() {
        assert_eq!([0, 1, 11].map(|count| pluralize(count, "key")), ["0 keys", "1 key", "11 keys"]);
    }
}
