//! Validation of `error_pages`. Files are read at load time, so responses never wait for disk I/O.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::base::file::open;
use crate::config::error::Problem;
use crate::config::file::Items;
use crate::config::validate::Diagnostics;
use crate::config::validate::context::RuleContext;
use crate::http::accept::Format;
use crate::http::error_page::{ErrorPage, ErrorPages};
use crate::http::status::LOCAL_ERROR_STATUSES;

/// Maximum page size. Each error response in flight holds a copy in memory.
const MAX_BYTES: u64 = 64 << 10;

/// Applies the pages in `config` on top of `base`.
pub(super) fn plan(
    config: &BTreeMap<String, Items<PathBuf>>,
    base: &Arc<ErrorPages>,
    context: RuleContext<'_>,
    diagnostics: &mut Diagnostics<'_>,
) -> Arc<ErrorPages> {
    if config.is_empty() {
        return Arc::clone(base);
    }
    let mut pages = ErrorPages::clone(base);
    // Apply `5xx` before `502`, so that the specific status wins.
    for (status, files) in config.iter().rev() {
        let status_field = context.field(&format!("error_pages.{status}"));
        let mut loaded: Vec<Arc<ErrorPage>> = Vec::with_capacity(files.len());
        for (i, file) in files.iter().enumerate() {
            let Some(file) = file else { continue };
            let field = format!("{status_field}[{i}]");
            match diagnostics.load_error_page(&diagnostics.resolve_path(file)) {
                Ok(page) if loaded.iter().any(|other| other.format() == page.format()) => {
                    let message = "there is already a page in this format";
                    diagnostics.error(
                        &field,
                        message,
                        "keep one `.html`, one `.json` and one `.txt`",
                    );
                }
                Ok(page) => loaded.push(page),
                Err(problem) => diagnostics.error(&field, problem.message, problem.hint),
            }
        }
        if files.is_empty() {
            diagnostics.error(&status_field, "the list is empty", "write the path of a file");
        }
        let class = status.strip_suffix("xx");
        let matches_status = |code: &u16| match class {
            Some(class) => code.to_string().starts_with(class),
            None => code.to_string() == *status,
        };
        LOCAL_ERROR_STATUSES
            .into_iter()
            .filter(matches_status)
            .for_each(|code| pages.set(code, loaded.clone()));
    }
    Arc::new(pages)
}

impl Diagnostics<'_> {
    /// Reads a page, or returns it from the cache.
    fn load_error_page(&mut self, path: &Path) -> Result<Arc<ErrorPage>, Problem> {
        if let Some(cached) = self.error_pages.get(path) {
            return cached.clone();
        }
        self.cache.fingerprints.record(path);
        let page = read_page(path).map(Arc::new);
        self.error_pages.insert(path.to_owned(), page.clone());
        page
    }
}

fn read_page(path: &Path) -> Result<ErrorPage, Problem> {
    let extension = path.extension().and_then(|extension| extension.to_str()).unwrap_or_default();
    let format = match &*extension.to_ascii_lowercase() {
        "html" | "htm" => Format::Html,
        "json" => Format::Json,
        "txt" => Format::Text,
        _ => {
            let message = format!("{} has an unsupported file extension", path.display());
            return Err(Problem::new(message, "use `.html`, `.json` or `.txt`"));
        }
    };
    let mut bytes = Vec::new();
    let result = open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    result.map_err(|error| {
        let message = format!("{} cannot be read: {error}", path.display());
        Problem::new(message, "write the path of a readable file, relative to this file")
    })?;
    if bytes.len() as u64 > MAX_BYTES {
        let message = format!("{} is larger than 64 KiB", path.display());
        return Err(Problem::new(message, "link to large images and styles instead"));
    }
    let text = String::from_utf8(bytes).map_err(|_| {
        Problem::new(format!("{} is not UTF-8 text", path.display()), "save the file as UTF-8")
    })?;
    Ok(ErrorPage::new(format, &text))
}
