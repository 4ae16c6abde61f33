//! Reads the file of an error page.

use std::io::Read as _;
use std::path::Path;

use tidegate_base::common::file::open;
use tidegate_http::headers::accept::Format;
use tidegate_http::local::error_page::ErrorPage;

use crate::error::Problem;

/// Maximum page size. Each error response in flight holds a copy in memory.
const MAX_BYTES: u64 = 64 << 10;

/// Reads an error page of up to 64 KiB. The file extension determines its format.
pub(super) fn read(path: &Path) -> Result<ErrorPage, Problem> {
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
    // One extra byte is enough to detect a file that is too large.
    let result = open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    result.map_err(|error| {
        let message = format!("{} cannot be read: {error}", path.display());
        Problem::new(message, Problem::read_hint(&error))
    })?;
    if bytes.len() as u64 > MAX_BYTES {
        let message = format!("{} is larger than 64 KiB", path.display());
        return Err(Problem::new(message, "link to large images and styles instead"));
    }
    let text = String::from_utf8(bytes).map_err(|_| {
        Problem::new(format!("{} is not UTF-8 text", path.display()), "save the file as UTF-8")
    })?;
    Ok(ErrorPage::new(format, &text).with_file(path))
}
