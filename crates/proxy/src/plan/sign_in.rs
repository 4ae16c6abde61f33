//! The URL of the sign-in page to which forward auth redirects.

use tidegate_http::message::encode;
use tidegate_http::template::{Template, TemplateError, Values};

/// Stands for the requested URL, percent-encoded.
const URL_PLACEHOLDER: &str = "{url}";

/// The value of `auth.sign_in`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignInUrl {
    text: String,
    /// The part before `{url}`, or the whole URL without that placeholder.
    start: Template,
    /// The part after `{url}`.
    end: Option<Template>,
}

/// Why a sign-in URL is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SignInError {
    /// The URL is not a valid redirect target.
    #[error(transparent)]
    Template(#[from] TemplateError),
    /// `{url}` could affect the host or the path, or is repeated.
    #[error("`{{url}}` can appear only once, and only in the query")]
    MisplacedUrl,
    /// A `&` in the client's URL would end the parameter.
    #[error("`{{path}}`, `{{query}}`, `{{uri}}` and nginx variables are not supported here")]
    Unescaped,
    /// Routes with different `path_regex` groups can share one `auth` section.
    #[error("regex captures such as `{{1}}` are not supported here")]
    Capture,
}

impl SignInUrl {
    /// Parses a redirect target whose query may contain `{url}`.
    ///
    /// # Errors
    /// The target is invalid.
    pub fn parse(text: &str) -> Result<SignInUrl, SignInError> {
        if ["{path}", "{query}", "{uri}", "$"].iter().any(|unsupported| text.contains(unsupported))
        {
            return Err(SignInError::Unescaped);
        }
        let (start, end) = match text.split_once(URL_PLACEHOLDER) {
            None => (text, None),
            Some((start, end)) if start.contains('?') && !end.contains(URL_PLACEHOLDER) => {
                (start, Some(Template::parse(end)?))
            }
            Some(_) => return Err(SignInError::MisplacedUrl),
        };
        let start = Template::parse_redirect(start)?;
        if end.iter().chain([&start]).any(|template| template.max_group() > 0) {
            return Err(SignInError::Capture);
        }
        Ok(SignInUrl { text: text.to_owned(), start, end })
    }

    /// The URL as it was configured.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The redirect target for a request with these `values`. Returns `None` if the request is for
    /// the sign-in page itself, which would redirect forever.
    pub(crate) fn location(&self, values: &Values<'_>) -> Option<Vec<u8>> {
        let page = format!("{}://{}{}", values.scheme, values.host, values.path);
        let mut target = Vec::new();
        self.start.write(&mut target, values);
        let target_page = target.split(|byte| *byte == b'?').next().unwrap_or_default();
        if target_page == page.as_bytes() || target_page == values.path.as_bytes() {
            return None;
        }
        if let Some(end) = &self.end {
            let query = values.query.into_iter().flat_map(|query| ["?", query]);
            for part in [page.as_str()].into_iter().chain(query) {
                encode::uri_component(&mut target, part);
            }
            end.write(&mut target, values);
        }
        let mut location = Vec::with_capacity(target.len());
        encode::uri(&mut location, &target);
        Some(location)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_url_cannot_choose_the_target_or_be_truncated() {
        for valid in ["/start", "/start?rd={url}&app=1", "https://{host}:8443/?rd={url}"] {
            assert_eq!(SignInUrl::parse(valid).unwrap().as_str(), valid);
        }
        for invalid in [
            "{url}",
            "https://{url}",
            "/{url}?a",
            "/?a={url}&b={url}",
            "/?rd={path}{query}",
            "/?rd={uri}",
            "/?rd=$request_uri",
            "/?rd={url}{typo}",
            "/?rd={url}{1}",
            "login.example.com",
        ] {
            assert!(SignInUrl::parse(invalid).is_err(), "{invalid}");
        }
    }
}
