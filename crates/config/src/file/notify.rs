//! The `notify:` section.

use super::*;
use crate::error::Problem;
use crate::scalars::url::Url;

section! {
    /// An item of `notify:`.
    struct Webhook {
        url: Option<String> => required(Kind::Secret(secret_url));
        format: Option<WebhookFormat> => optional(WebhookFormat::KIND);
        after: Scalar<Duration> = seconds(10) => optional(DURATION);
        cluster_name: Option<String> => optional(NAME);
        secret_file: Option<PathBuf> => guard(PATH, "messages are not signed");
        tls: Option<BackendTls> => guard(Section(BackendTls::KEYS), ANY_CA);
    }
}

keywords! { enum WebhookFormat { Json = "json", Slack = "slack", Teams = "teams" } }

/// Checks a URL without quoting it in the error.
fn secret_url(text: &str) -> Result<(), Problem> {
    // The output of `config show` must load, and validation warns about its placeholders.
    if text.starts_with("(hidden ") {
        return Ok(());
    }
    match Url::parse(text.trim()) {
        Ok(url) if ::http::Uri::try_from(url.target.as_str()).is_ok() => Ok(()),
        _ => Err(Problem::new(
            "is not a valid URL (not shown, because it is a secret)",
            "write a URL such as `https://example.com/hook`, without spaces, a user name or a fragment",
        )),
    }
}
