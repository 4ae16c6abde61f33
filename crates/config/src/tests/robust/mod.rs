//! Robustness: no input makes loading panic, take too long, or accept what it should not.

mod secrets;

use proptest::prelude::*;

use super::*;

/// The example that shows every supported key.
pub(super) fn reference_example() -> String {
    let page = tidegate_test_support::pages::read_page("docs/internals/all-keys.md");
    let blocks = page.split("```yaml\n").skip(1).filter_map(|rest| rest.split("\n```").next());
    blocks.max_by_key(|block| block.len()).unwrap().to_owned() + "\n"
}

fn assert_no_panic(text: &str) {
    // Loading must terminate, and any errors must be printable.
    if let Err(errors) = parse_text(text) {
        assert!(!errors.is_empty() && !errors.to_string().is_empty());
    }
}

#[test]
#[ignore = "slow without optimization"]
fn rejects_huge_and_deeply_nested_files_quickly() {
    let start = thread_cpu_time();
    for text in [
        "[".repeat(1 << 20),
        "{a: ".repeat(1 << 18),
        "- ".repeat(1 << 19),
        "a: [".repeat(1 << 18),
        "x,".repeat(1 << 19),
        format!("rules: [{}]", "a,".repeat(1 << 15)),
        format!("rules:\n{}", "  - {}\n".repeat(1 << 14)),
        (0..1 << 16).map(|i| format!("key{i}: {i}\n")).collect(),
        format!("a: {}\n", "&a ".repeat(1 << 10)),
        format!("name: \"{}\"\n", "\\x41".repeat(1 << 17)),
        "? ".repeat(1 << 18),
        "\n".repeat(1 << 20),
        "\t".repeat(1 << 20),
        "#".repeat(1 << 20),
        "'".repeat(1 << 19),
        "a:\n ".repeat(1 << 17),
        "!".repeat(1 << 19),
        "%YAML 1.2\n".repeat(1 << 14),
        format!("rules: [{{ tls: {{ {} client_ca: x }} }}]", "client_auth: ,".repeat(1 << 15)),
        "|\n".repeat(1 << 18),
    ] {
        load_invalid(&text);
    }
    // This allows for slow hosts and debug builds. Without the bounds, loading takes minutes.
    let used = thread_cpu_time() - start;
    assert!(used < Duration::from_secs(60), "{used:?}");
}

/// Unlike the elapsed time, this does not depend on the host's load.
fn thread_cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
    // User and system time are the 12th and 13th fields after the name, in ticks of 10 ms.
    let fields = stat.rsplit_once(')').unwrap().1.split_whitespace().skip(11).take(2);
    Duration::from_millis(fields.map(|ticks| 10 * ticks.parse::<u64>().unwrap()).sum())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn arbitrary_text_does_not_panic(text in "\\PC{0,200}|[-a-z0-9:{}\\[\\],&*!|>'\"%@`#?~\n\t ]{0,200}") {
        assert_no_panic(&text);
    }

    #[test]
    fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("lb.yaml");
        std::fs::write(&file, bytes).unwrap();
        prop_assert!(load(&file).is_err());
    }

    #[test]
    fn mutated_config_does_not_panic(
        edits in proptest::collection::vec((any::<prop::sample::Index>(), 0_usize..40, INSERTION_REGEX), 1..6),
    ) {
        let mut text: Vec<char> = reference_example().chars().collect();
        for (offset, delete_count, insertion) in edits {
            let offset = offset.index(text.len());
            let end = (offset + delete_count).min(text.len());
            text.splice(offset..end, insertion.chars());
        }
        assert_no_panic(&text.iter().collect::<String>());
    }

    #[test]
    #[ignore = "release: loads the reference example for every case"]
    fn arbitrary_value_for_any_key_does_not_panic(
        key in prop::sample::select(schema_keys(File::KEYS, &mut Vec::new())),
        value in "\\PC{0,20}|-?[0-9]{1,25}(\\.[0-9]{1,5})?(ms|s|m|h|KiB|GiB|%)?|\\[[a-z0-9,]{0,9}\\]|\\{[a-z]{0,5}: [0-9]{1,3}\\}",
    ) {
        // Replace the value on this key's line of the reference.
        let text: String = reference_example()
            .lines()
            .map(|line| match line.split_once(&format!("{key}: ")) {
                Some((before, _)) if before.trim().is_empty() => format!("{before}{key}: {value}\n"),
                _ => format!("{line}\n"),
            })
            .collect();
        assert_no_panic(&text);
    }
}

const INSERTION_REGEX: &str =
    "\\PC{0,6}|[-:{}\\[\\],&*!|>'\"%#?\n\t ]{0,4}|: |\n  - |null|[0-9]{1,22}";

/// Every key of this version under `section`.
pub(super) fn schema_keys(
    section: &'static [schema::Key],
    found: &mut Vec<&'static str>,
) -> Vec<&'static str> {
    fn collect_nested(kind: &'static schema::Kind, found: &mut Vec<&'static str>) {
        match kind {
            schema::Kind::List(item)
            | schema::Kind::NonEmptyList(item)
            | schema::Kind::OneOrMore(item) => collect_nested(item, found),
            schema::Kind::Section(section)
            | schema::Kind::AnyOf(_, section)
            | schema::Kind::Shorthand(section)
            | schema::Kind::TextOr(_, section) => {
                schema_keys(section, found);
            }
            _ => {}
        }
    }
    for key in section {
        found.push(key.name);
        collect_nested(key.kind(), found);
    }
    found.clone()
}
