//! Generates shell completions and man pages from the clap definitions.

#[cfg(test)]
mod reference;

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use clap::{Args, Command};
use clap_complete::Shell;
use clap_mangen::Man;
use clap_mangen::roff::{Roff, bold, roman};

use super::examples::examples_of;
use crate::console::{CliError, failed, print};

#[derive(Args, Clone, Debug)]
pub(crate) struct CompletionsArgs {
    /// Generate the script for this shell
    shell: Shell,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct ManPagesArgs {
    /// Write the pages to this directory, creating it if necessary
    directory: PathBuf,
}

/// Additional sections of the top-level man page.
const EXTRA_SECTIONS: [(&str, &[(&str, &str)]); 3] = [
    (
        "FILES",
        &[
            (
                "/etc/tidegate/lb.yaml",
                "Configuration of the systemd service. Commands find the local node through it",
            ),
            ("/etc/tidegate/token", "Admin token that commands send to the local node by default"),
            (
                "/var/lib/tidegate",
                "Persistent state: node identity, peers, bans and the last good configuration",
            ),
            (
                "/var/log/tidegate",
                "Directory for access logs. The node's own log goes to the journal",
            ),
        ],
    ),
    (
        "ENVIRONMENT",
        &[
            ("STATE_DIRECTORY", "State directory of a node whose configuration names none"),
            ("TIDEGATE_ADMIN", "URL of the admin API, like --admin"),
            ("TIDEGATE_ADMIN_CA", "CA file for an HTTPS admin API, like --admin-ca"),
            ("TIDEGATE_ADMIN_FILE", "File in which a node publishes its admin URL and token"),
            ("TIDEGATE_CLUSTER_SECRET", "Secret of a cluster whose configuration names no key"),
            ("TIDEGATE_KEEP_EMPTIED_LISTS", "If 1, `reload` loads no emptied or incomplete file"),
            ("TIDEGATE_TOKEN_FILE", "File containing the admin token, like --token-file"),
            ("XDG_STATE_HOME", "Base of the default state directory, instead of ~/.local/state"),
        ],
    ),
    (
        "EXIT STATUS",
        &[
            ("0", "Success"),
            (
                "1",
                "Failure, such as an invalid configuration, a startup error, or a node that \
                 is unreachable or not ready",
            ),
            ("2", "Invalid command-line usage"),
        ],
    ),
];

/// Prints the completions of `command` for a shell.
pub(crate) fn completions(args: &CompletionsArgs, mut command: Command) -> Result<(), CliError> {
    let mut script = Vec::new();
    let name = command.get_name().to_owned();
    clap_complete::generate(args.shell, &mut command, name, &mut script);
    print(&String::from_utf8_lossy(&script))
}

/// Writes a man page for `command` and each of its subcommands.
pub(crate) fn man_pages(args: &ManPagesArgs, command: Command) -> Result<(), CliError> {
    let mut command = command.disable_help_subcommand(true);
    // Fills in the full names of the subcommands.
    command.build();
    let directory = &args.directory;
    fs::create_dir_all(directory).and_then(|()| write_pages(&command, directory)).map_err(|error| {
        failed(format_args!("cannot write man pages into {}: {error}", directory.display()))
    })
}

fn write_pages(command: &Command, directory: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
        write_pages(subcommand, directory)?;
    }
    let source = format!("tidegate {}", env!("CARGO_PKG_VERSION"));
    let page = Man::new(command.clone()).source(source).manual("tidegate");
    let mut file = File::create(directory.join(page.get_filename()))?;
    page.render(&mut file)?;
    examples_section(command).to_writer(&mut file)?;
    if command.get_name() == "tidegate" {
        extra_sections().to_writer(&mut file)?;
    }
    file.flush()
}

fn examples_section(command: &Command) -> Roff {
    let mut page = Roff::new();
    page.control("SH", ["EXAMPLES"]);
    for (description, lines) in examples_of(command.get_bin_name().unwrap_or(command.get_name())) {
        page.control("PP", []).text([roman(format!("{description}:"))]);
        page.control("RS", []).control("nf", []);
        for line in lines.lines() {
            page.text([bold(line)]);
        }
        page.control("fi", []).control("RE", []);
    }
    page
}

fn extra_sections() -> Roff {
    let mut page = Roff::new();
    for (section, entries) in EXTRA_SECTIONS {
        page.control("SH", [section]);
        for (name, text) in entries {
            page.control("TP", []).text([bold(*name)]).text([roman(*text)]);
        }
    }
    page
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::Cli;

    #[test]
    fn visible_commands_have_man_pages() {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().join("man1");
        man_pages(&ManPagesArgs { directory: directory.clone() }, Cli::command()).unwrap();
        let page = |name: &str| fs::read_to_string(directory.join(name)).unwrap_or_default();
        let main = page("tidegate.1");
        assert!(
            main.contains("tidegate\\-run(1)") && main.contains("/etc/tidegate/lb.yaml"),
            "{main}"
        );
        assert!(page("tidegate-run.1").contains("last\\-good"));
        assert!(page("tidegate-backend-add.1").contains("tidegate backend add"));
        assert!(page("tidegate-ips-move.1").contains("tidegate ips move 10.0.0.100 lb2"));
        assert!(!main.contains("man\\-pages") && page("tidegate-man-pages.1").is_empty());
    }

    #[test]
    fn every_shell_completes_commands_and_options() {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish, Shell::Elvish, Shell::PowerShell] {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "tidegate", &mut script);
            let script = String::from_utf8(script).unwrap();
            assert!(script.contains("undrain") && script.contains("last-good"), "{shell}");
        }
    }
}
