//! Turns a 401 from the auth service into a redirect to the sign-in page.

use tidegate_http::headers::accept::{Accept, Format};
use tidegate_http::message::Field;
use tidegate_http::message::field_name::names_equal;
use tidegate_http::message::owned_head::OwnedRequestHead;
use tidegate_http::message::sink::FieldSink as _;
use tidegate_http::message::status::reason_phrase;
use tidegate_http::template::Values;

use crate::http::response::reply::BufferedResponse;
use crate::plan::sign_in::SignInUrl;

/// Replaces `denial` with a redirect if it is a 401 for a client that can show a sign-in page.
/// The cookies of the denial are kept, because they may start the login.
pub(super) fn redirect(
    url: &SignInUrl,
    denial: &mut BufferedResponse,
    head: &OwnedRequestHead,
    values: &Values<'_>,
) {
    if denial.cause.status != 401 || !head.with_head(|head| is_navigation(head.fields)) {
        return;
    }
    let Some(location) = url.location(values) else { return };
    // 303 makes every client fetch the page with GET.
    let status = if matches!(head.method(), "GET" | "HEAD") { 302 } else { 303 };
    denial.cause.status = status;
    reason_phrase(status).clone_into(&mut denial.reason_phrase);
    denial.fields.retain(|name| names_equal(name, "set-cookie"));
    denial.fields.add("Location", &location);
    denial.body = Some(Vec::new());
    denial.hides_failed_login =
        head.fields().any(|field| field.name.eq_ignore_ascii_case("authorization"));
}

/// Whether a request may be for a page. Scripts and API clients need the 401 itself.
fn is_navigation(fields: &[Field<'_>]) -> bool {
    let mode = fields.iter().find(|field| field.name.eq_ignore_ascii_case("sec-fetch-mode"));
    match mode {
        Some(mode) => mode.value == b"navigate",
        None => Accept::from_fields(fields).best() != Format::Json,
    }
}
