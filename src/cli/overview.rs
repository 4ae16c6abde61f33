//! `tidegate --help`: the commands by what they are for, those of every day first.

use clap::Command;

/// What is in no group stands behind them.
const GROUPS: &[(&str, &[&str])] = &[
    (
        "Every day",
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
    ("Change what runs, on every node", &["ban", "unban", "bans", "drain", "undrain", "backend"]),
    (
        "Set up, find faults, take out",
        &["init", "keys", "doctor", "health", "leave", "forget", "completions"],
    ),
    ("Try things", &["demo", "certs", "backend-server", "client", "bench"]),
];

/// `command` with that help for the program as a whole; each command keeps its own.
pub(super) fn grouped(command: Command) -> Command {
    let commands = commands(&command);
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}Options:\n{{options}}\n\n\
         `tidegate COMMAND --help` tells more of a command"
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
    add("More", visible().filter(|one| !grouped(one.get_name())).collect());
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
    fn the_commands_of_every_day_stand_first_and_none_is_missing() {
        let mut command = grouped(super::super::Cli::command());
        let help = command.render_help().to_string();
        let at = |text: &str| help.find(text).unwrap_or_else(|| panic!("no {text:?} in:\n{help}"));
        assert!(at("Every day:\n  run ") < at("\n  ban ") && at("\n  ban ") < at("\n  demo "));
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
