//! Log targets do not depend on where the code is located.

use super::source::sources;

/// An event's default target starts with the name of its crate, which `log.level` filters such as
/// `tidegate::cluster=debug` would not select.
#[test]
fn events_outside_the_main_crate_name_their_target() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| source.path.starts_with("crates/")) {
        let code: String = source.code().map(|(_, line)| line.trim()).collect();
        let names_target = |call: &str| {
            let after_name =
                call.trim_start_matches(|c: char| c.is_alphabetic() || "_$".contains(c));
            call.starts_with("field::") || after_name.starts_with("!(target: ")
        };
        if !code.split("tracing::").skip(1).all(names_target) {
            violations.push(source.path.clone());
        }
    }
    assert!(violations.is_empty(), "events without `target: LOG_TARGET`: {violations:#?}");
}
