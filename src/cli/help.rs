//! The top-level `--help`, with commands grouped by purpose.

use clap::Command;

/// Headings and their commands. Ungrouped commands are listed last.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Common commands",
        &[
            "run",
            "check",
            "reload",
            "top",
            "status",
            "events",
            "members",
            "backends",
            "rules",
            "limits",
            "connections",
            "config",
        ],
    ),
    ("Runtime overrides (cluster-wide)", &["ban", "unban", "bans", "drain", "undrain", "backend"]),
    (
        "Setup and maintenance",
        &["init", "keys", "doctor", "health", "leave", "forget", "completions"],
    ),
    ("Testing", &["demo", "certs", "backend-server", "client", "bench"]),
];

/// Installs the grouped top-level help. The help of subcommands is unchanged.
pub(super) fn grouped(command: Command) -> Command {
    let commands = commands(&command);
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} \
         {{usage}}\n\n{commands}Options:\n{{options}}\n\nRun `tidegate COMMAND --help` for \
         details on a command"
    ))
}

fn commands(command: &Command) -> String {
    let visible = || command.get_subcommands().filter(|one| !one.is_hide_set());
    let width = visible().map(|one| one.get_name().len()).max().unwrap_or(0) + 2;
    let mut text = String::new();
    let mut add = |title: &str, group: Vec<&Command>| {
        if group.is_empty() {
            return;
        }
        text += &format!("{title}:\n");
        for one in group {
            let about = one.get_about().map(ToString::to_string).unwrap_or_default();
            text += &format!("  {:width$}{}\n", one.get_name(), first_sentence(&about));
        }
        text.push('\n');
    };
    for (title, names) in GROUPS {
        let find = |name: &&str| visible().find(|one| one.get_name() == *name);
        add(title, names.iter().filter_map(find).collect());
    }
    let grouped = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    add("Other commands", visible().filter(|one| !grouped(one.get_name())).collect());
    text
}

fn first_sentence(about: &str) -> &str {
    about.split_once(". ").map_or(about, |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn help_lists_every_command_once_in_group_order() {
        let mut command = grouped(super::super::Cli::command());
        let help = command.render_help().to_string();
        let at = |text: &str| help.find(text).unwrap_or_else(|| panic!("no {text:?} in:\n{help}"));
        assert!(
            at("Common commands:\n  run ") < at("\n  ban ") && at("\n  ban ") < at("\n  demo ")
        );
        assert!(at("\n  client ") < at("Options:\n"), "{help}");
        let all = super::super::Cli::command();
        for one in all.get_subcommands().filter(|one| !one.is_hide_set()) {
            let line = format!("\n  {} ", one.get_name());
            assert_eq!(help.matches(&line).count(), 1, "{line:?} in:\n{help}");
        }
        for name in GROUPS.iter().flat_map(|(_, names)| *names) {
            at(&format!("\n  {name} "));
        }
    }
}
