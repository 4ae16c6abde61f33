//! Describes a purge for the history.

use tidegate_base::common::redact::{looks_secret, redact};
use tidegate_base::common::text::phrases::list_up_to;
use tidegate_http::cache::Purge;

const MAX_LISTED_PURGES: usize = 3;

pub(super) fn describe(purges: &[Purge]) -> String {
    let verb = if purges.iter().any(Purge::is_soft) { "marked as stale" } else { "purged" };
    format!("{verb}: {}", list_up_to(MAX_LISTED_PURGES, purges.iter().map(describe_target)))
}

fn describe_target(purge: &Purge) -> String {
    match purge {
        Purge::Url(url) => mask(&url.to_string()),
        Purge::Prefix(url) => format!("prefix {}", mask(&url.to_string())),
        Purge::Tag(tag) => format!("tag {}", mask(tag)),
        Purge::All => "all responses".to_owned(),
        Purge::Soft(purge) => describe_target(purge),
    }
}

/// Masks the parts of a path that look like credentials. The whole query is masked, because a purge
/// has no rule that would name its secret parameters.
fn mask(url: &str) -> String {
    let (path, query) = url.split_once('?').map_or((url, ""), |(path, _)| (path, "?***"));
    let path = redact(path);
    let segments = path.split('/').map(|part| if looks_secret(part) { "***" } else { part });
    Vec::from_iter(segments).join("/") + query
}

#[cfg(test)]
mod tests {
    use tidegate_http::cache::parse_url_pattern;

    use super::*;

    #[test]
    fn summary_names_the_first_targets_without_their_secrets() {
        let url = |text: &str| Purge::Url(parse_url_pattern(text).unwrap());
        let purges = [
            url("https://a.test/page?pin=1234"),
            url("/reset/q7Zx91LmPw0TbR4vKs8YdH3nUe6Cj2Af/form"),
            Purge::Tag("news".to_owned()),
            url("/other"),
        ];
        let expected = "purged: a.test/page?***, /reset/***/form, tag news and 1 more";
        assert_eq!(describe(&purges), expected);
        assert_eq!(describe(&[Purge::All.soft_if(true)]), "marked as stale: all responses");
    }
}
