//! The input, and the importer's only access to files and environment variables.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{self, Path, PathBuf};

use tidegate_base::common::text::decode_lossy;

use crate::directive::{Finding, Position};

/// The maximum size of a configuration with all its includes.
pub(crate) const MAX_BYTES: usize = 16 << 20;
pub(crate) const TOO_LARGE: &str = "the configuration exceeds 16 MiB";

/// A configuration to import.
#[derive(Debug)]
pub struct Source {
    pub(crate) name: String,
    pub(crate) text: String,
    /// Where relative paths start. `None` cuts the source off from files and the environment.
    directory: Option<PathBuf>,
}

impl Source {
    /// Reads a file, or standard input if `path` is `-`.
    pub fn open(path: &Path) -> Result<Source, Finding> {
        let (name, text) = if path == Path::new("-") {
            ("stdin".to_owned(), read_text(io::stdin()))
        } else {
            (path.display().to_string(), File::open(path).and_then(read_text))
        };
        let position = Position::of_file(&name);
        let text = text.map_err(|error| position.finding(error))?;
        let mut directory = path::absolute(path).map_err(|error| position.finding(error))?;
        directory.pop();
        Ok(Source { name, text, directory: Some(directory) })
    }

    /// Builds a source that sees no files and no environment variables.
    pub fn isolated(name: &str, bytes: &[u8]) -> Result<Source, Finding> {
        let text = read_text(bytes).map_err(|error| Position::of_file(name).finding(error))?;
        Ok(Source { name: name.to_owned(), text, directory: None })
    }

    /// Fails if the input is the YAML that an import has printed.
    pub(crate) fn reject_translation(&self) -> Result<(), Finding> {
        if self.text.starts_with("# Imported from ") && self.text.contains("\nrules:") {
            return Err(Position::of_file(&self.name).finding("the importer generated this tidegate configuration; edit it, or import the original again"));
        }
        Ok(())
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.directory.clone().unwrap_or_default()
    }

    /// Returns an environment variable. An isolated source, which has no directory, sees none.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.directory.as_ref()?;
        std::env::var(name).ok()
    }

    pub(crate) fn read(&self, path: &Path) -> io::Result<String> {
        // Opening a named pipe would block.
        if self.directory.is_none() || !fs::metadata(path)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        read_text(File::open(path)?)
    }

    pub(crate) fn is_file(&self, path: &Path) -> bool {
        self.directory.is_some() && path.is_file()
    }

    /// Lists the files of a directory in name order, or returns `None` if it cannot be read.
    pub(crate) fn files_in(&self, directory: &Path) -> Option<Vec<PathBuf>> {
        self.directory.as_ref()?;
        let entries = fs::read_dir(directory).ok()?.flatten();
        let mut files: Vec<_> =
            entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
        files.sort();
        Some(files)
    }

    /// Lists the files that match `pattern`, in name order. Returns `None` if their directory is
    /// missing, which suggests that the configuration was copied without its includes.
    pub(crate) fn list(&self, pattern: &Path) -> Option<Vec<PathBuf>> {
        self.directory.as_ref()?;
        let directories = glob::glob(pattern.parent()?.to_str()?).ok()?;
        if directories.count() == 0 {
            return None;
        }
        glob::glob_with(pattern.to_str()?, GLOB_OPTIONS).ok()?.map(Result::ok).collect()
    }
}

/// The behavior of glob(3).
pub(crate) const GLOB_OPTIONS: glob::MatchOptions = glob::MatchOptions {
    case_sensitive: true,
    require_literal_separator: true,
    require_literal_leading_dot: true,
};

/// Decodes a file. Invalid bytes become U+FFFD, which the parsers accept only in comments.
fn read_text(reader: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    reader.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_BYTES {
        return Err(io::Error::other(TOO_LARGE));
    }
    let text = decode_lossy(&bytes);
    if text.contains('\0') {
        let message = "the file is binary, or UTF-16 without a byte order mark; save it as UTF-8";
        return Err(io::Error::other(message));
    }
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

pub(crate) fn check_encoding(word: &str, position: &Position) -> Result<(), Finding> {
    if word.contains(char::REPLACEMENT_CHARACTER) {
        return Err(position.finding("invalid UTF-8; save the file as UTF-8"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf16_with_a_byte_order_mark_is_decoded() {
        let bytes = Vec::from_iter("\u{feff}a;\r\n".encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(read_text(&bytes[..]).unwrap(), "a;\n");
    }
}
