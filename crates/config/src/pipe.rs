//! Recognizes a configuration that does not come from a file or a directory.

use std::path::Path;

/// The path that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

/// Whether `path` can be read only once, such as standard input or `<(…)`.
pub fn is_pipe(path: &Path) -> bool {
    let is_rereadable = |meta: std::fs::Metadata| meta.is_file() || meta.is_dir();
    path == Path::new(STANDARD_INPUT)
        || std::fs::metadata(path).is_ok_and(|meta| !is_rereadable(meta))
}
