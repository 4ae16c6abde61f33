//! The files of the dashboard, as they are in the program, and the manual of this very version.

/// The page itself.
pub(super) const INDEX: &str = include_str!("dashboard/index.html");
/// In its place for who has no session.
pub(super) const SIGN_IN: &str = include_str!("dashboard/sign-in.html");
/// What the page may do: load its own files and ask its own node, nothing else.
pub(super) const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
     img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const STYLE: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The type and the text of a file of the page.
pub(super) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path.strip_prefix("/dashboard/")? {
        "style.css" => (STYLE, include_str!("dashboard/style.css")),
        "manual.css" => (STYLE, include_str!("manual/manual.css")),
        "manual.js" => (SCRIPT, include_str!("manual/manual.js")),
        "main.js" => (SCRIPT, include_str!("dashboard/main.js")),
        "actions.js" => (SCRIPT, include_str!("dashboard/actions.js")),
        "backends.js" => (SCRIPT, include_str!("dashboard/backends.js")),
        "chart.js" => (SCRIPT, include_str!("dashboard/chart.js")),
        "detail.js" => (SCRIPT, include_str!("dashboard/detail.js")),
        "events.js" => (SCRIPT, include_str!("dashboard/events.js")),
        "history.js" => (SCRIPT, include_str!("dashboard/history.js")),
        "limits.js" => (SCRIPT, include_str!("dashboard/limits.js")),
        "settings.js" => (SCRIPT, include_str!("dashboard/settings.js")),
        "statuses.js" => (SCRIPT, include_str!("dashboard/statuses.js")),
        "traffic.js" => (SCRIPT, include_str!("dashboard/traffic.js")),
        "dom.js" => (SCRIPT, include_str!("dashboard/dom.js")),
        "plot.js" => (SCRIPT, include_str!("dashboard/plot.js")),
        "sections.js" => (SCRIPT, include_str!("dashboard/sections.js")),
        "sign-in.js" => (SCRIPT, include_str!("dashboard/sign-in.js")),
        "stream.js" => (SCRIPT, include_str!("dashboard/stream.js")),
        "traffic.css" => ("text/css; charset=utf-8", include_str!("dashboard/traffic.css")),
        "format.js" => (SCRIPT, include_str!("dashboard/format.js")),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::text::steers;

    #[test]
    fn the_page_shows_the_same_signs_by_their_numbers_as_terminals_get() {
        let (_, script) = find("/dashboard/dom.js").unwrap();
        let (_, list) = script.split_once("STEERS = /[").unwrap();
        let (list, _) = list.split_once("]/").unwrap();
        let mut codes = list.split("\\u{").skip(1).map(|part| {
            let (code, then) = part.split_once('}').unwrap();
            (u32::from_str_radix(code, 16).unwrap(), then == "-")
        });
        let mut ranges = Vec::new();
        while let Some((first, goes_on)) = codes.next() {
            let last = if goes_on { codes.next().unwrap().0 } else { first };
            ranges.push(first..=last);
        }
        let listed = |sign: char| ranges.iter().any(|range| range.contains(&u32::from(sign)));
        // Control characters are before those, and do nothing on a page.
        let others = ('\u{a0}'..=char::MAX).filter(|sign| steers(*sign) != listed(*sign));
        assert_eq!(others.collect::<String>().escape_unicode().to_string(), "");
    }
}
