//! Keeps the anchors of released versions working after their sections have moved.
//!
//! Browsers do not send the fragment of a URL, so the server cannot redirect. Instead, the old page
//! contains a hidden notice with the old anchor as its ID. The stylesheet shows the notice when it is
//! the target, and `manual.js` follows its link.

const RELEASED_ANCHORS: &str = include_str!("released_anchors.txt");

/// The notices for all sections that have left the page `name`.
pub(super) fn notices(name: &str) -> String {
    let notice = |(url, target): (&str, Option<&str>)| {
        let (anchor, target) = (url.strip_prefix(name)?.strip_prefix('#')?, target?);
        Some(format!(
            "<p class=\"moved\" id=\"{anchor}\">This section has moved to <a href=\"{target}\">{target}</a>.</p>\n"
        ))
    };
    released_anchors().filter_map(notice).collect()
}

/// Every released `page#anchor`, with its new location if it has moved.
pub(super) fn released_anchors() -> impl Iterator<Item = (&'static str, Option<&'static str>)> {
    let lines = RELEASED_ANCHORS.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once(" -> ").map_or((line, None), |(old, new)| (old, Some(new))))
}
