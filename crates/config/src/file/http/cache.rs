//! The `cache:` section.

use std::collections::BTreeMap;

use tidegate_http::cache_rules::storable::is_storable_status;

use crate::error::{Problem, quote};
use crate::file::*;

section! {
    struct Cache {
        enabled: bool = true => optional(Bool);
        /// Only a rule has this key. `None` is [`Cache::DEFAULT_MAX_SIZE`].
        max_size: Option<Scalar<Size>> => optional(Text(any::<Size>));
        /// `None` is [`Cache::DEFAULT_MAX_OBJECT`], or less in a small cache.
        max_object: Option<Scalar<Size>> => optional(Text(any::<Size>));
        default_ttl: DefaultTtl = DefaultTtl::Single(seconds(0))
            => optional(Kind::OneOrMap(storable_status, &DURATION));
        stale_while_revalidate: Scalar<Duration> = seconds(0) => optional(DURATION);
        stale_if_error: Scalar<Duration> = seconds(0) => optional(DURATION);
        client_directives: bool => optional(Bool);
        scope: CacheScope = CacheScope::Node => optional(CacheScope::KIND);
        ignore_query: Items<String> => optional(List(&Text(ignored_name)));
        ignore_cookies: Items<String> => optional(List(&Text(ignored_name)));
        public_headers: Items<String> => optional(List(&Text(ignored_name)));
        ignore_response_headers: bool => optional(Bool);
        wait_timeout: Option<Scalar<Duration>> => optional(TIMEOUT);
    }
}

/// The lifetime of responses that state none.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(untagged)]
pub(crate) enum DefaultTtl {
    /// Applies to the statuses that are cacheable by default.
    Single(Scalar<Duration>),
    /// Applies to exactly the listed statuses.
    ByStatus(BTreeMap<String, Scalar<Duration>>),
}

keywords! { enum CacheScope { Node = "node", Cluster = "cluster" } }

impl Cache {
    pub(crate) const DEFAULT_MAX_SIZE: u64 = 256 << 20;
    pub(crate) const DEFAULT_MAX_OBJECT: u64 = 8 << 20;

    /// Removes the disabled sections of a rule, except for those that still have an effect: a route's
    /// section that overrides the rule's, and a rule's section that sizes the cache for its routes.
    pub(in crate::file) fn remove_disabled(rule: &mut Rule) {
        // While the rule caches, a route needs its disabled section to opt out.
        if rule.cache.as_ref().is_some_and(|cache| cache.enabled) {
            return;
        }
        for route in rule.routes.iter_mut().flatten() {
            route.cache.take_if(|cache| !cache.enabled);
        }
        // The rule's disabled section still sets `max_size` for cached routes.
        if rule.all_routes().all(|route| route.cache.is_none()) {
            rule.cache = None;
        }
    }
}

fn storable_status(text: &str) -> Result<(), Problem> {
    match text.parse::<u16>().ok().filter(|status| text.len() == 3 && (100..600).contains(status)) {
        Some(status) if is_storable_status(status) => Ok(()),
        Some(status) => Err(Problem::new(
            format!("responses with status {status} are never stored"),
            "remove it",
        )),
        None => Err(Problem::new(
            format!("{} is not a status code", quote(text)),
            "list each status separately, as in `{ 200: 1h, 404: 10s }`",
        )),
    }
}

/// Checks the name of a query parameter, cookie or header that the cache ignores. It may end with `*`.
/// Booleans and regular expressions are rejected, because they would be read as literal names.
fn ignored_name(text: &str) -> Result<(), Problem> {
    if ["true", "false", "on", "off"].iter().any(|word| text.eq_ignore_ascii_case(word)) {
        let message = format!("expected a list of names, but {} is a boolean", quote(text));
        return Err(Problem::new(
            message,
            "write `[\"*\"]` to ignore all names, or `[]` to ignore none",
        ));
    }
    // A dot after a word can end a real prefix, as in Matomo's `_pk_id.*` cookies.
    let is_regex = text == ".*" || ["_.*", "-.*", "+", "$"].iter().any(|end| text.ends_with(end));
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"*&=;,?#^|\\".contains(&byte);
    if !text.is_empty()
        && !is_regex
        && text.strip_suffix('*').unwrap_or(text).bytes().all(is_allowed)
    {
        return Ok(());
    }
    let message = format!("{} is not a name, or a prefix followed by `*`", quote(text));
    Err(Problem::new(message, "write one name per item, such as `fbclid` or `utm_*`"))
}
