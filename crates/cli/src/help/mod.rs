//! The top-level `--help`, with commands grouped by task.

pub(crate) mod examples;
pub(crate) mod first_steps;
pub(crate) mod hints;
pub(crate) mod ignored_options;
pub(crate) mod packaging;

use clap::Command;

/// Headings and their commands. Ungrouped commands are listed last.
const GROUPS: &[(&str, &[&str])] = &[
    ("Get started", &["demo", "init", "import", "check", "run", "completions"]),
    ("Change the configuration", &["reload", "apply", "config"]),
    ("Monitor", &["status", "top", "dashboard", "rules", "events", "health", "notify"]),
    ("Troubleshoot", &["doctor", "explain", "tail", "connections"]),
    ("Manage backends", &["backends", "backend", "drain", "undrain", "split"]),
    ("Control clients", &["limits", "api-keys", "bans", "ban", "unban"]),
    ("Manage the cache", &["cache", "purge"]),
    (
        "Manage nodes",
        &["members", "invite", "join", "ips", "maintenance", "upgrade", "leave", "forget"],
    ),
    ("Manage certificates and secrets", &["certificates", "keys", "tokens"]),
    ("Back up and restore", &["backup", "restore"]),
    ("Test and measure", &["certs", "backend-server", "client", "bench"]),
];

/// Installs the grouped top-level help. The help of subcommands is unchanged.
pub(crate) fn with_grouped_help(command: Command) -> Command {
    let commands = format_command_list(&command);
    command.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} \
         {{usage}}\n\n{commands}Options:\n{{options}}{{after-help}}\n\nRun `tidegate COMMAND --help` for \
         details on a command"
    ))
}

fn format_command_list(command: &Command) -> String {
    let visible: Vec<&Command> =
        command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()).collect();
    let width = visible.iter().map(|subcommand| subcommand.get_name().len()).max().unwrap_or(0) + 2;
    let mut ungrouped = visible.clone();
    let mut text = String::new();
    for (title, names) in GROUPS {
        let mut group: Vec<&Command> = Vec::new();
        for name in names.iter() {
            if let Some(&found) = visible.iter().find(|command| command.get_name() == *name) {
                group.push(found);
            }
        }
        text += &format_group(title, &group, width);
        ungrouped.retain(|subcommand| !names.contains(&subcommand.get_name()));
    }
    text + &format_group("Other commands", &ungrouped, width)
}

/// Lists the commands of `group` under `title`, with their names padded to `width`.
fn format_group(title: &str, group: &[&Command], width: usize) -> String {
    if group.is_empty() {
        return String::new();
    }
    let mut text = format!("{title}:\n");
    for subcommand in group {
        let about = subcommand.get_about().map(ToString::to_string).unwrap_or_default();
        text += &format!("  {:width$}{}\n", subcommand.get_name(), first_sentence(&about));
    }
    text.push('\n');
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
        let mut command = with_grouped_help(super::super::Cli::command());
        let help = command.render_help().to_string();
        let position =
            |text: &str| help.find(text).unwrap_or_else(|| panic!("no {text:?} in:\n{help}"));
        assert!(
            position("Get started:\n  demo ") < position("\n  ban ")
                && position("\n  ban ") < position("\n  bench ")
        );
        assert!(position("\n  client ") < position("Options:\n"), "{help}");
        assert!(!help.contains("Other commands"), "a command has no group:\n{help}");
        let cli = super::super::Cli::command();
        for subcommand in cli.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            let line = format!("\n  {} ", subcommand.get_name());
            assert_eq!(help.matches(&line).count(), 1, "{line:?} in:\n{help}");
        }
        for name in GROUPS.iter().flat_map(|(_, names)| *names) {
            position(&format!("\n  {name} "));
        }
    }
}
