//! Reads the file of `auth.api_keys`.

use std::io::{self, BufReader, ErrorKind, Seek as _};
use std::path::Path;
use std::sync::Arc;

use tidegate_base::auth::api_keys::{ApiKeys, InvalidFile, InvalidLine, is_misleading_claim};
use tidegate_base::common::file::{FileExpiry, ReadFailures, open};
use tidegate_proxy::plan::jwt_plan::ApiKeyFile;

use crate::error::{Problem, quote};

/// The result of reading a file that is unreadable or invalid.
#[derive(Clone)]
pub(crate) struct RejectedKeys {
    pub(crate) problems: Vec<Problem>,
    /// The current keys that remain, if the file revokes any.
    pub(super) remaining: Option<Arc<ApiKeyFile>>,
    /// Whether the file's valid rows match the keys that remain.
    pub(super) is_confirmed: bool,
}

/// Reads the file at `path`. Returns `current` if the content is unchanged, because a second copy
/// of a large table is expensive.
pub(super) fn read(
    path: &Path,
    current: Option<&Arc<ApiKeyFile>>,
) -> Result<Arc<ApiKeyFile>, RejectedKeys> {
    let result = read_unless_unchanged(path, current).map_err(|error| {
        ReadFailures::record(path, &error);
        let hint = match error.kind() {
            ErrorKind::InvalidData => "save it as CSV in UTF-8",
            ErrorKind::NotFound => "create it with `tidegate api-keys add USER --file FILE`",
            _ => Problem::read_hint(&error),
        };
        let problem = Problem::new(format!("{} cannot be read: {error}", path.display()), hint);
        RejectedKeys { problems: vec![problem], remaining: None, is_confirmed: false }
    })?;
    let (mut problems, invalid) = match result {
        Ok(file) => {
            let problems = misleading_columns(&file);
            // When a configuration is loaded, validation reports these columns.
            if problems.is_empty() || current.is_none_or(|current| Arc::ptr_eq(current, &file)) {
                return Ok(file);
            }
            (problems, file.keys.to_invalid())
        }
        Err(invalid) => {
            (invalid.errors.iter().map(|&error| describe(path, error)).collect(), invalid)
        }
    };
    if current.is_some()
        && invalid.can_revoke()
        && let Some(first) = problems.first_mut()
    {
        first.hint.push_str("; keys on invalid or removed lines are rejected");
    }
    let is_confirmed = current.is_some_and(|current| current.keys.is_confirmed_by(&invalid));
    let remaining = current.and_then(|current| current.keys.without_revoked(invalid));
    let remaining = remaining.map(|keys| with_path(keys, path));
    Err(RejectedKeys { problems, remaining, is_confirmed })
}

/// Describes each column whose name suggests that it disables keys.
pub(crate) fn misleading_columns(file: &ApiKeyFile) -> Vec<Problem> {
    let names = file.keys.claim_names().filter(|name| is_misleading_claim(name));
    let describe = |name| {
        let (path, line, name) = (file.path.display(), file.keys.header_line(), quote(name));
        Problem::new(
            format!(
                "{path}:{line}: only `expires` can disable a key, so the column {name} is not allowed"
            ),
            "rename the column to `expires`, or omit it and the rows of revoked keys",
        )
    };
    names.map(describe).collect()
}

fn read_unless_unchanged(
    path: &Path,
    current: Option<&Arc<ApiKeyFile>>,
) -> io::Result<Result<Arc<ApiKeyFile>, InvalidFile>> {
    let mut source = BufReader::new(open(path)?);
    let len = source.get_ref().metadata()?.len();
    if let Some(current) = current
        && current.path == path
        && current.expiry == FileExpiry::NEVER
        && current.keys.is_read_from(&mut source, len)?
    {
        return Ok(Ok(Arc::clone(current)));
    }
    source.rewind()?;
    Ok(ApiKeys::read(source, len)?.map(|keys| with_path(keys, path)))
}

fn with_path(keys: ApiKeys, path: &Path) -> Arc<ApiKeyFile> {
    Arc::new(ApiKeyFile { path: path.to_owned(), keys: Arc::new(keys), expiry: FileExpiry::NEVER })
}

fn describe(path: &Path, InvalidLine { line, cause }: InvalidLine) -> Problem {
    Problem::new(format!("{}:{line}: {cause}", path.display()), cause.hint())
}
