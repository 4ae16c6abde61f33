//! Generates `docs/cli.md` from the clap definitions, and checks that the file is current.

use clap::{Arg, Command, CommandFactory as _};

use super::EXTRA_SECTIONS;
use crate::cli::Cli;

const PAGE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/cli.md");
const REGENERATE_COMMAND: &str = "UPDATE_DOCS=1 cargo test --lib cli_reference";
/// An option that at least this many commands share is described once, under "Common options".
const COMMON_OPTION_THRESHOLD: usize = 12;
const OPTIONS_TABLE_HEADER: &str = "| Option | Description |\n| --- | --- |\n";

#[test]
fn cli_reference_is_current() {
    let generated = render_page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(PAGE_PATH, &generated).unwrap();
    }
    let current = std::fs::read_to_string(PAGE_PATH).unwrap();
    assert!(current == generated, "docs/cli.md is stale; run `{REGENERATE_COMMAND}`");
}

#[test]
fn nested_commands_are_listed_and_hidden_ones_are_not() {
    let page = render_page();
    assert!(page.contains("\n### tidegate backend add\n") && page.contains("`--last-good <"));
    assert!(!page.contains("man-pages"));
}

#[test]
fn help_text_is_escaped_for_markdown() {
    assert_eq!(markdown_sentence("a <b> *c* `<d>|`\ne"), r"a \<b> \*c\* `<d>|` e.");
    assert_eq!(markdown_sentence("A [env: B] [default: c]"), "A. Environment: B. Default: c.");
}

/// Renders the Markdown of `docs/cli.md`.
fn render_page() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let commands = flatten(&root);
    let rows: Vec<String> =
        commands.iter().flat_map(|command| visible_arguments(command)).map(render_row).collect();
    let mut common: Vec<&String> = Vec::new();
    for row in &rows {
        if !common.contains(&row)
            && rows.iter().filter(|other| *other == row).count() >= COMMON_OPTION_THRESHOLD
        {
            common.push(row);
        }
    }

    let mut page = format!(
        "# Command line\n\n\
         This page lists every command and option. `tidegate COMMAND --help` prints the same text.\n\n\
         <!-- Generated from the help texts in src/cli. To update it, run: {REGENERATE_COMMAND} -->\n\n\
         | Command | Description |\n| --- | --- |\n"
    );
    for command in visible_subcommands(&root) {
        let about =
            markdown_sentence(&command.get_about().map(ToString::to_string).unwrap_or_default());
        let summary = about.split_inclusive(". ").next().unwrap_or_default().trim_end();
        page += &format!("| [`{0}`](#tidegate-{0}) | {summary} |\n", command.get_name());
    }
    page +=
        "\n## Common options\n\nEach command below lists which of these options it accepts.\n\n";
    page += OPTIONS_TABLE_HEADER;
    page.extend(common.iter().map(|row| row.as_str()));
    for command in commands {
        page += &render_section(command, &common);
    }
    for (title, entries) in EXTRA_SECTIONS {
        let title = format!("{}{}", &title[..1], title[1..].to_lowercase());
        page += &format!("\n## {title}\n\n");
        page.extend(
            entries.iter().map(|(name, text)| format!("- `{name}`: {}\n", markdown_sentence(text))),
        );
    }
    page
}

/// Renders the Markdown section of one command. `common` has the table rows of the options that
/// are described once under "Common options".
fn render_section(command: &Command, common: &[&String]) -> String {
    let name = command.get_bin_name().unwrap_or(command.get_name());
    let level = if name.split(' ').count() > 2 { "###" } else { "##" };
    let about = command.get_long_about().or(command.get_about());
    let about = markdown_sentence(&about.map(ToString::to_string).unwrap_or_default());
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<_> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let mut text = format!("\n{level} {name}\n\n{about}\n\n```text\n{}\n```\n", usage.join("\n"));
    let (shared, specific): (Vec<_>, Vec<_>) =
        visible_arguments(command).partition(|argument| common.contains(&&render_row(argument)));
    if !specific.is_empty() {
        text += &format!("\n{OPTIONS_TABLE_HEADER}");
        text.extend(specific.into_iter().map(render_row));
    }
    if !shared.is_empty() {
        let names = shared.iter().filter_map(|option| option.get_long());
        let names: Vec<_> = names.map(|name| format!("`--{name}`")).collect();
        text += &format!("\n[Common options](#common-options): {}.\n", names.join(", "));
    }
    if let Some(after_help) = command.get_after_long_help().or(command.get_after_help()) {
        text += &format!("\n```text\n{}\n```\n", after_help.to_string().trim_end());
    }
    text
}

/// Renders one option as a Markdown table row, with its names, help, values and default.
fn render_row(argument: &Arg) -> String {
    let shorts = argument.get_short_and_visible_aliases().unwrap_or_default();
    let aliases = argument.get_visible_aliases().unwrap_or_default();
    let mut names: Vec<_> = shorts.iter().map(|short| format!("`-{short}`")).collect();
    names.extend(aliases.iter().map(|alias| format!("`--{alias}`")));
    names.push(format!("`{argument}`"));

    let help = argument.get_long_help().or(argument.get_help());
    let mut parts: Vec<_> = help.iter().map(|help| markdown_sentence(&help.to_string())).collect();
    if argument.get_action().takes_values() {
        let values = argument.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set()).map(|value| {
            let help = value.get_help().map(|help| format!(" ({help})")).unwrap_or_default();
            format!("`{}`{help}", value.get_name())
        });
        let defaults = argument.get_default_values().iter();
        let defaults = defaults.map(|value| format!("`{}`", value.display()));
        for (label, list) in
            [("Values", values.collect::<Vec<_>>()), ("Default", defaults.collect())]
        {
            if !list.is_empty() {
                parts.push(format!("{label}: {}.", list.join(", ")));
            }
        }
    }
    let [names, description] =
        [names.join(", "), parts.join(" ")].map(|cell| cell.replace('|', r"\|"));
    format!("| {names} | {description} |\n")
}

/// Turns help text into one line of Markdown that ends with a period.
fn markdown_sentence(help: &str) -> String {
    let mut help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    // Notes in clap's style, such as `[default: 50]`, become sentences.
    for (note, label) in [(" [default: ", "Default"), (" [env: ", "Environment")] {
        if let Some((before, rest)) = help.split_once(note)
            && let Some((value, after)) = rest.split_once(']')
        {
            help = format!("{}. {label}: {value}{after}", before.trim_end_matches('.'));
        }
    }
    let mut text = String::new();
    let mut in_code = false;
    for character in help.chars() {
        in_code ^= character == '`';
        if !in_code && "<*[\\".contains(character) {
            text.push('\\');
        }
        text.push(character);
    }
    if text.ends_with('.') { text } else { text + "." }
}

/// `command` and all commands below it, depth first.
fn flatten(command: &Command) -> Vec<&Command> {
    [command].into_iter().chain(visible_subcommands(command).flat_map(flatten)).collect()
}

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set())
}

fn visible_arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command
        .get_arguments()
        .filter(|argument| !argument.is_hide_set() && argument.get_id() != "help")
}
