//! Finds options that are valid but have no effect in combination with the other arguments.
//!
//! These are warnings instead of usage errors, so that existing scripts keep working.

use std::path::Path;

use clap::ArgMatches;
use clap::parser::ValueSource;

/// One message per ignored option.
pub(crate) fn find(mut matches: &ArgMatches) -> Vec<String> {
    let mut command = Vec::new();
    while let Some((name, arguments)) = matches.subcommand() {
        command.push(name);
        matches = arguments;
    }
    let is_given = |id: &str| {
        matches.ids().any(|known| known == id)
            && matches.value_source(id) == Some(ValueSource::CommandLine)
    };
    // Each option is listed with its argument ID.
    let (options, reason): (&[(&str, &str)], _) = match command[..] {
        [] if is_given("test") => (&[("last_good", "--last-good")], "`--test` starts no node"),
        ["certs"] if is_given("client_names") && has_ca(matches) => (
            &[("clients", "--clients"), ("server_names", "--server-name")],
            "`--client` issues only the named certificates from the existing CA",
        ),
        ["client"] if is_given("plain") => (&[("certs", "--certs")], "`--plain` disables TLS"),
        ["config", "show"] if is_given("file") || is_given("config") => {
            (&[("admin_ca", "--admin-ca")], "no node is queried")
        }
        _ => return Vec::new(),
    };
    let ignored = options.iter().filter(|(id, _)| is_given(id));
    ignored.map(|(_, option)| format!("`{option}` is ignored, because {reason}")).collect()
}

/// The first value of the argument `id`, which the command need not define.
fn first_value<'a>(matches: &'a ArgMatches, id: &str) -> Option<&'a str> {
    let Ok(Some(mut values)) = matches.try_get_raw(id) else { return None };
    values.next()?.to_str()
}

/// Whether the directory of `tidegate certs` already contains a CA.
fn has_ca(matches: &ArgMatches) -> bool {
    first_value(matches, "dir").is_some_and(|dir| Path::new(dir).join("ca.crt").exists())
}
