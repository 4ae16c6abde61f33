//! The `crt` option of `bind`, which names a file or a directory.

use std::path::Path;

use serde_json::{Value, json};

use super::section::Globals;
use crate::directive::{Directive, Finding, is_listed};
use crate::output::Output;
use crate::source::Source;

/// The files in a certificate directory that are not certificates.
const OTHER_FILES: &str = ".* *.key *.ocsp *.issuer *.sctl";

/// Returns the entries of `tls.certificates` for one `crt` option.
pub(super) fn translate(
    argument: &str,
    bind: &Directive,
    globals: &Globals<'_>,
    output: &mut Output,
) -> Result<Vec<Value>, Finding> {
    let (source, written) = (globals.source, globals.path("crt-base", argument));
    let path = source.directory().join(&written);
    let Some(mut files) = source.files_in(&path) else {
        if !source.is_file(&path)
            && (written.ends_with('/') || path.extension().is_none_or(|extension| extension == "d"))
        {
            return Err(bind.finding(
                "the certificate directory cannot be read; import on the host that has it",
            ));
        }
        return Ok(vec![entry(Path::new(&written), source)]);
    };
    files.retain(|file| {
        !is_listed(OTHER_FILES, &file.file_name().unwrap_or_default().to_string_lossy())
    });
    output.note(
        bind.finding(
            "the directory's current files are listed; add later ones to `tls.certificates`",
        ),
    );
    Ok(files.iter().map(|file| entry(file, source)).collect())
}

/// Describes a certificate with the files that HAProxy loads from next to it.
fn entry(certificate: &Path, source: &Source) -> Value {
    let mut entry = json!({ "cert": certificate.display().to_string() });
    for kind in ["key", "ocsp"] {
        let file = format!("{}.{kind}", certificate.display());
        if source.is_file(&source.directory().join(&file)) {
            entry[kind] = file.into();
        }
    }
    entry
}
