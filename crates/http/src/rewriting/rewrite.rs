//! `rewrite`: builds the path and query for the backend from a template.

use std::net::Ipv4Addr;

use tidegate_base::networks::geoip::GeoIp;

use crate::template::captures::Captures;
use crate::template::{Template, TemplateError, Values};
use crate::uri::path::{interpretations, normalize};

/// Precedes the number of a group in the result of [`Rewrite::with_marked_captures`].
pub const CAPTURE_MARK: &str = "~group~";

/// A route's `rewrite` template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rewrite {
    template: Template,
    /// The template has neither `?` nor `{query}`.
    keeps_query: bool,
}

/// The request target for the backend.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The normalized path.
    pub path: String,
    /// The query without its `?`.
    pub query: Option<String>,
}

impl Rewrite {
    /// Parses a template such as `/new/{1}` or `/index.php?page={1}{query}`.
    ///
    /// # Errors
    /// The template is invalid, is not a path, or has a variable that is not part of the URL.
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        let template = Template::parse_rewrite(text)?;
        let rewrite = Rewrite { keeps_query: !template.has_query(), template };
        // A trial run rejects templates whose own text is invalid or has a dot segment.
        rewrite.apply("/", None, Some(&Captures::sample())).ok_or(TemplateError::NotAPath)?;
        Ok(rewrite)
    }

    /// The highest capture group that the template uses, or 0.
    pub fn max_group(&self) -> usize {
        self.template.max_group()
    }

    /// The backend's path for a request for `path` whose captures are ordinary names.
    pub fn sample_path(&self, path: &str) -> String {
        let target = self.apply(path, None, Some(&Captures::sample()));
        target.map(|target| target.path).unwrap_or_default()
    }

    /// The target for `path`, with [`CAPTURE_MARK`] and the group's number in place of each capture.
    pub fn with_marked_captures(&self, path: &str) -> Option<Target> {
        self.apply(path, None, Some(&Captures::numbered(CAPTURE_MARK)))
    }

    /// Whether the new path is `/{1}` or another capture without any fixed part.
    pub fn is_only_a_capture(&self) -> bool {
        self.max_group() > 0 && self.sample_path("/") == format!("/{}", Captures::sample().get(1))
    }

    /// The target for a request with `normalized_path` and `query`. Returns `None` if any backend
    /// could find a dot segment in the new path. A capture that starts or ends inside a segment can
    /// produce one, as `^/img(.*)` does for `/img../secret`.
    pub fn apply(
        &self,
        normalized_path: &str,
        query: Option<&str>,
        captures: Option<&Captures>,
    ) -> Option<Target> {
        // A rewrite can use only the path, the query and captures, so the rest stays blank.
        let values = Values {
            scheme: "",
            host: "",
            path: normalized_path,
            query,
            client: Ipv4Addr::UNSPECIFIED.into(),
            geoip: GeoIp::NONE,
            identity: "",
            request_id: "",
            captures,
        };
        let mut target = Vec::new();
        self.template.write(&mut target, &values);
        let target = String::from_utf8(target).ok()?;
        let (path, new_query) = target.split_once('?').unwrap_or((&target, ""));
        if may_have_dot_segments(path) {
            return None;
        }
        let query = if self.keeps_query {
            query
        } else if new_query.is_empty() {
            None
        } else {
            Some(new_query)
        };
        Some(Target { path: normalize(path).ok()?.into_owned(), query: query.map(str::to_owned) })
    }
}

/// Whether `path` is invalid, or has a `.` or `..` segment in any backend's interpretation.
fn may_have_dot_segments(path: &str) -> bool {
    interpretations(path, None)
        .is_none_or(|all| all.iter().any(|interpretation| interpretation.keeps_dot_segments))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::route::PathPattern;

    fn rewrite(regex: &str, template: &str, target: &str) -> Option<String> {
        let (path, query) = target.split_once('?').map_or((target, None), |(p, q)| (p, Some(q)));
        let path = normalize(path).ok()?;
        let patterns = PathPattern::capture_patterns([&PathPattern::regex(regex).unwrap()]);
        let captures = patterns.unwrap().capture(&path)?;
        let Target { path, query } =
            Rewrite::parse(template).unwrap().apply(&path, query, Some(&captures))?;
        Some(query.map_or(path.clone(), |query| format!("{path}?{query}")))
    }

    #[test]
    fn substitutes_captures_without_changing_their_encoding() {
        for (regex, template, target, expected) in [
            ("^/old/(.*)", "/new/{1}", "/old/a/b?x=%7c|", "/new/a/b?x=%7c|"),
            ("^/old(.*)", "/{1}", "/old/a", "/a"),
            ("^/(a)?(b)/(c)", "/{3}/{2}{1}", "/b/c", "/c/b"),
            (
                "^/o/(.*)",
                "/n/{1}",
                "/o/%C3%A9%20%2F%3F%23%0D%0A%25",
                "/n/%C3%A9%20%2F%3F%23%0D%0A%25",
            ),
            ("^/@([^/]*)/(.*)", "/{2}/{1}", "/%40a%2Bb/c+%3Bd", "/c+%3Bd/a%2Bb"),
            ("^/o/(.*)", "/n/{1}", "/x/../o/./a//b", "/n/a/b"),
            ("^/(.)20(.*)", "/{1}{2}", "/%202e", "/%252e"),
            ("^/", "/café{path}", "/a/../b", "/caf%C3%A9/b"),
            ("^/p/(.*)", "/i?p={1}", "/p/a&admin=1+;/b?x=1", "/i?p=a%26admin%3D1%2B%3B/b"),
            ("^/", "/i?p={path}{query}", "/a&b?x=1", "/i?p=/a%26b&x=1"),
            ("^/(.)-(.)", "/{1}.{2}", "/a-b", "/a.b"),
            ("^/", "/i?", "/a?x=1", "/i"),
            ("^/", "/i{query}", "/a?x=1", "/i?x=1"),
        ] {
            assert_eq!(rewrite(regex, template, target).as_deref(), Some(expected), "{target}");
        }
    }

    #[test]
    fn rejects_captures_that_form_dot_segments() {
        for path in ["/img..", "/img../x", "/img%2e%2E/x", "/img..;/x", "/img..%2Fx", "/img..%20/x"]
        {
            assert_eq!(rewrite("^/img(.*)", "/static/{1}", path), None, "{path}");
        }
        assert_eq!(rewrite("^/a(.)b(.)", "/static/{1}{2}/x", "/a.b."), None);
        assert!(rewrite("^/img(.*)", "/static/{1}", "/img..a/.b").is_some());
    }

    #[test]
    fn rejects_templates_that_are_not_paths() {
        for text in ["new", "{1}", "https://a/b", "//a/b", "/a#b", "/a/../b", "/{host}", "/{10}"] {
            assert!(Rewrite::parse(text).is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

        #[test]
        fn result_stays_below_the_literal_prefix(
            path in r"/(a|\.|/|;|%2e|%2F|%5C|%20|%3F|%0A|%25|2e){0,10}",
            regex in r"\^/\.\{0,2\}\(\.\{0,3\}\)\.\?\(\.\*\)",
        ) {
            if let Some(target) = rewrite(&regex, "/base/{1}{2}", &path) {
                prop_assert!(target.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'?'));
                let others = interpretations(&target, None).unwrap().into_iter();
                for path in others.map(|other| other.path).chain([target.clone()]) {
                    prop_assert!(path.starts_with("/base/"), "{path}");
                }
            }
        }
    }
}
