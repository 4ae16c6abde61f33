//! The static files of the dashboard and the manual, compiled into the binary.

/// The dashboard page.
pub(crate) const INDEX: &str =
    concat!(include_str!("dashboard/pages/head.html"), include_str!("dashboard/pages/index.html"));
/// Served instead of the dashboard to a browser without a session.
pub(crate) const SIGN_IN: &str = concat!(
    include_str!("dashboard/pages/head.html"),
    include_str!("dashboard/pages/sign-in.html")
);
/// The Content Security Policy: a page can only load files from its own node and connect to it.
/// The hash allows the inline script in `head.html`.
pub(crate) const CSP: &str = "default-src 'none'; \
     script-src 'self' 'sha256-/jQiGHGrjdsZR+S4Zo7nKfNnTZHmiK0Z2B2WaS3QhG0='; \
     style-src 'self'; connect-src 'self'; \
     img-src data:; form-action 'self'; base-uri 'none'; frame-ancestors 'none'";

const CSS_TYPE: &str = "text/css; charset=utf-8";
const JAVASCRIPT_TYPE: &str = "text/javascript; charset=utf-8";

/// The content type and content of the file at `path`.
pub(crate) fn find(path: &str) -> Option<(&'static str, &'static str)> {
    Some(match path.strip_prefix("/dashboard/")? {
        "style.css" => (CSS_TYPE, include_str!("dashboard/style.css")),
        "manual.css" => (CSS_TYPE, include_str!("manual/manual.css")),
        "manual.js" => (JAVASCRIPT_TYPE, include_str!("manual/manual.js")),
        "main.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/main.js")),
        "actions.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/actions.js")),
        "backends.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/backends.js")),
        "cache.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/cache.js")),
        "certificates.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/certificates.js")),
        "chart.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/chart.js")),
        "detail.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/detail.js")),
        "events.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/events.js")),
        "history.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/history.js")),
        "limits.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/limits.js")),
        "session.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/session.js")),
        "settings.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/settings.js")),
        "statuses.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/statuses.js")),
        "traffic.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/traffic.js")),
        "dom.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/dom.js")),
        "plot.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/plot.js")),
        "sections.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/sections.js")),
        "sign-in.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/sign-in.js")),
        "stream.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/stream.js")),
        "summary.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/summary.js")),
        "tail.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/tail.js")),
        "traffic.css" => (CSS_TYPE, include_str!("dashboard/traffic.css")),
        "format.js" => (JAVASCRIPT_TYPE, include_str!("dashboard/format.js")),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::digest::{SHA256, digest};
    use base64ct::{Base64, Encoding as _};
    use tidegate_base::common::text::steers;

    use super::*;

    #[test]
    fn policy_allows_the_inline_script() {
        for page in [INDEX, SIGN_IN] {
            let (_, rest) = page.split_once("<script>").unwrap();
            let (script, _) = rest.split_once("</script>").unwrap();
            let hash = Base64::encode_string(digest(&SHA256, script.as_bytes()).as_ref());
            assert!(CSP.contains(&format!("'sha256-{hash}'")), "set the hash to {hash}");
        }
    }

    /// Compares the `INVISIBLE` character class in `dom.js` with the set that the CLI masks.
    #[test]
    fn dashboard_and_terminal_escape_same_characters() {
        let (_, script) = find("/dashboard/dom.js").unwrap();
        let (_, list) = script.split_once("INVISIBLE = /[").unwrap();
        let (list, _) = list.split_once("]/").unwrap();
        let mut codes = list.split("\\u{").skip(1).map(|part| {
            let (code, separator) = part.split_once('}').unwrap();
            (u32::from_str_radix(code, 16).unwrap(), separator == "-")
        });
        let mut ranges = Vec::new();
        while let Some((first, is_range)) = codes.next() {
            let last = if is_range { codes.next().unwrap().0 } else { first };
            ranges.push(first..=last);
        }
        let is_listed =
            |character: char| ranges.iter().any(|range| range.contains(&u32::from(character)));
        // Control characters are below this range and have no effect on a page.
        let mismatches =
            ('\u{a0}'..=char::MAX).filter(|character| steers(*character) != is_listed(*character));
        assert_eq!(mismatches.collect::<String>().escape_unicode().to_string(), "");
    }
}
