//! `tidegate import`: translates the configuration of another proxy.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use tidegate_config::{ConfigError, ConfigErrors, OfflinePlan};
use tidegate_import::{Source, Translation, haproxy, nginx};

use crate::console::{self, CliError};

/// The name of the translation in error messages.
const NAME: &str = "output";

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The proxy that the configuration was written for
    #[arg(value_enum, ignore_case = true)]
    format: Format,
    /// The configuration file, or `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Keep nginx as a backend for static files and FastCGI, and write its configuration to this file
    #[arg(long, value_name = "FILE")]
    keep_nginx: Option<PathBuf>,
    /// Use loopback ports from this one upward for the kept nginx
    #[arg(long, value_name = "PORT", default_value_t = 8480, requires = "keep_nginx", value_parser = clap::value_parser!(u16).range(1..))]
    nginx_port: u16,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Nginx,
    Haproxy,
}

pub(crate) fn run(args: &ImportArgs) -> Result<(), CliError> {
    if matches!(args.format, Format::Haproxy) && args.keep_nginx.is_some() {
        return Err(CliError::Usage("--keep-nginx applies only to `import nginx`".to_owned()));
    }
    let mut translation = Source::open(&args.file)
        .and_then(|source| match (args.format, &args.keep_nginx) {
            (Format::Nginx, Some(_)) => nginx::import_keeping_nginx(&source, args.nginx_port),
            (Format::Nginx, None) => nginx::import(&source),
            (Format::Haproxy, _) => haproxy::import(&source),
        })
        .map_err(|error| CliError::Usage(error.to_string()))?;
    if let (Some(path), Some(text)) = (&args.keep_nginx, &translation.nginx) {
        write_nginx_file(path, text).map_err(|error| {
            CliError::Usage(format!("cannot write {}: {error}", path.display()))
        })?;
    }
    let validated = validate(&mut translation);
    console::print(&translation.yaml)?;
    for note in &translation.notes {
        console::print_note(format_args!("note: {note}"));
    }
    let mut findings = translation.findings;
    findings.extend(validation_errors(validated));
    if findings.is_empty() {
        return Ok(());
    }
    let findings = findings.join("\n");
    Err(CliError::Failed(format!(
        "{findings}\nThe translation is incomplete. Edit the output, and then run `tidegate check`."
    )))
}

/// Validates the translation, after stating the exceptions that validation requires. Returns the
/// referenced files that this host lacks.
fn validate(translation: &mut Translation) -> Result<BTreeSet<String>, ConfigErrors> {
    loop {
        let errors = match OfflinePlan::validate(&translation.yaml, NAME) {
            Ok(missing) => return Ok(missing),
            Err(errors) => errors,
        };
        if !translation.state_exceptions(errors.iter().map(|error| error.field.as_str())) {
            return Err(errors);
        }
    }
}

/// Returns the errors that `tidegate check` would report on a host that has the referenced files.
fn validation_errors(validated: Result<BTreeSet<String>, ConfigErrors>) -> Vec<String> {
    match validated {
        Ok(missing) => {
            for path in missing {
                console::print_note(format_args!(
                    "note: {path} cannot be read here, so it was not checked"
                ));
            }
            Vec::new()
        }
        Err(errors) => errors
            .iter()
            .filter(|error| !is_missing_page(error))
            .map(|error| error.format_with_file(NAME))
            .collect(),
    }
}

/// Error pages are the only imported files for which validation has no substitute.
fn is_missing_page(error: &ConfigError) -> bool {
    error.field.contains(".error_pages") && error.message.contains("cannot be read")
}

/// Writes the configuration of the kept nginx. It replaces only the result of an earlier import,
/// because the original is needed to switch back.
fn write_nginx_file(path: &Path, text: &str) -> io::Result<()> {
    let existing = if path.is_file() { fs::read(path)? } else { Vec::new() };
    if !existing.is_empty() && !existing.starts_with(nginx::KEPT_HEADER.as_bytes()) {
        return Err(io::Error::other("the file exists; choose a new name"));
    }
    // The text contains all included files, which may have secrets.
    let mut file =
        OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?;
    file.write_all(text.as_bytes())
}
