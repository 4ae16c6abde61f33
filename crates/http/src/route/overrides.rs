//! Request headers and parameters that some frameworks use in place of the method or the path.

use std::borrow::Cow;

use tidegate_base::common::text::percent::percent_decode;

use crate::message::field_name::is_alias;
use crate::message::head::elements;
use crate::message::{Field, RequestHead};
use crate::uri::path::decode;
use crate::uri::query::{decode_component, php_name};

const METHOD_HEADERS: [&str; 3] = ["x-http-method-override", "x-http-method", "x-method-override"];
/// The headers that override the path.
pub const PATH_HEADERS: [&str; 2] = ["x-original-url", "x-rewrite-url"];

/// Whether the header `name` overrides the method or the path.
pub fn is_override(name: &str) -> bool {
    METHOD_HEADERS.iter().chain(&PATH_HEADERS).any(|known| is_alias(name, known))
}

/// The methods that a request names in override headers and, for POST, in the `_method` query
/// parameter. The values are unvalidated and may be in any case.
pub fn methods<'b>(head: &RequestHead<'b>) -> impl Iterator<Item = Cow<'b, [u8]>> + use<'b> {
    let headers = header_values(head.fields, &METHOD_HEADERS).flat_map(elements).map(Cow::Borrowed);
    let query = if head.method.eq_ignore_ascii_case("POST") { head.query } else { None };
    let parameters = query.into_iter().flat_map(|query| query.split(['&', ';']));
    headers.chain(parameters.filter_map(method_in_parameter))
}

/// The decoded value of a query `parameter` that PHP reads as `_method`.
fn method_in_parameter(parameter: &str) -> Option<Cow<'_, [u8]>> {
    let (name, value) = parameter.split_once('=')?;
    if php_name(&decode_component(name)).ne(*b"_method") {
        return None;
    }
    Some(percent_decode(value.as_bytes()))
}

/// The paths that a request names in override headers, without their queries.
pub fn paths<'b>(fields: &'b [Field<'b>]) -> impl Iterator<Item = &'b str> {
    header_values(fields, &PATH_HEADERS)
        .filter_map(|target| target.split(|byte| matches!(byte, b'?' | b'#')).next())
        .filter_map(|path| std::str::from_utf8(path).ok())
        .filter(|path| path.starts_with('/'))
}

/// Encodes each `%` that starts no escape sequence. A front proxy may put a decoded path such as
/// `/100%` into an override header, and backends read that `%` literally.
pub(super) fn escape_stray_percent(path: &str) -> String {
    let mut escaped = String::with_capacity(path.len());
    for (index, character) in path.char_indices() {
        escaped.push(character);
        if character == '%' && decode(&path.as_bytes()[index..]).is_none() {
            escaped.push_str("25");
        }
    }
    escaped
}

/// The values of the headers called one of `names`, ignoring case and the kind of punctuation.
fn header_values<'b>(
    fields: &'b [Field<'b>],
    names: &'static [&'static str],
) -> impl Iterator<Item = &'b [u8]> {
    let matching =
        fields.iter().filter(|field| names.iter().any(|name| is_alias(field.name, name)));
    matching.map(|field| field.value)
}
