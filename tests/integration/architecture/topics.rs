//! Each service declares the number of its gossip topic in its own file.

use tidegate_test_support::pages::read_page;

use super::source::sources;

/// Two services with the same topic would overwrite each other's digest.
#[test]
fn topics_have_the_distinct_numbers_that_the_manual_lists() {
    let mut declared = Vec::new();
    for source in sources() {
        for (_, line) in source.code() {
            let number = line.trim().strip_prefix("const TOPIC: Topic = Topic(");
            declared.extend(number.map(|text| text.trim_end_matches(");").parse::<u8>().unwrap()));
        }
    }
    declared.sort_unstable();
    let page = read_page("docs/internals/node.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| Topic | Service |")).skip(2);
    let listed = table.map_while(|row| row.split('|').nth(1)?.trim().parse::<u8>().ok());
    assert_eq!(declared, Vec::from_iter(listed));
    assert!(declared.is_sorted_by(|a, b| a < b), "{declared:?}");
}
