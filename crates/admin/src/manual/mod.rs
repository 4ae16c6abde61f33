//! The built-in manual: the operator pages of `docs/` for this version, served under `/docs/` so that
//! they are available without Internet access.

mod markdown;
mod navigation;
mod pages;
mod search;
#[cfg(test)]
mod tests;

use markdown::escape;

/// A page under `/docs/`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Page {
    /// The table of contents.
    Contents,
    /// Search results.
    Search,
    /// A page of `docs/`.
    Document(&'static pages::Document),
}

impl Page {
    /// The page at `path`, if there is one.
    pub(crate) fn find(path: &str) -> Option<Page> {
        match path.strip_prefix("/docs/")? {
            "" => Some(Page::Contents),
            "search" => Some(Page::Search),
            name => pages::find_by_name(name).map(Page::Document),
        }
    }

    /// Renders the page. `query` is the text that the reader searched for.
    pub(crate) fn render(self, query: Option<&str>) -> String {
        match self {
            Page::Contents => {
                let body = markdown::render(&navigation::contents(), "");
                layout("Contents", "", &navigation::sidebar(None), &body)
            }
            Page::Search => {
                let query = search::truncate(query.unwrap_or_default());
                layout("Search", query, &navigation::sidebar(None), &search::render_results(query))
            }
            Page::Document(document) => render_document(document),
        }
    }
}

fn render_document(document: &pages::Document) -> String {
    let sections = markdown::sections(document.text);
    let title = sections.first().map_or(document.path, |first| &first.heading);
    let sidebar = navigation::sidebar(Some((document, &sections)));
    let body = markdown::render(document.text, document.directory());
    layout(title, "", &sidebar, &body)
}

/// Wraps `body` and `sidebar` in the HTML page of the manual. All URLs are relative, because a
/// reverse proxy may serve the admin listener under a prefix.
fn layout(title: &str, query: &str, sidebar: &str, body: &str) -> String {
    let (title, query) = (escape(title), escape(query));
    format!(
        r##"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>{title} - tidegate manual</title>
<link rel="icon" href="data:,">
<link rel="stylesheet" href="../dashboard/manual.css">
<script type="module" src="../dashboard/manual.js"></script>
<header>
<strong>tidegate</strong> <a href="./">Contents</a> <a href="../">Dashboard</a>
<form action="search" role="search">
<input type="search" name="q" value="{query}" placeholder="Search the manual" aria-label="Search the manual">
</form>
</header>
<main>{body}</main>
<nav aria-label="Manual">{sidebar}</nav>
</html>
"##
    )
}
