//! The ways in which backends read the headers that routes match on. They use one of several values
//! or join them, and some take `X_A` for `X-A`. A header that `Connection` names never reaches them.

use std::borrow::Cow;
use std::cmp::Ordering;

use super::host::split_port;
use crate::forward::listed_in_connection;
use crate::message::field_name::{Role, fold_alias};
use crate::message::{Field, RequestHead};
use crate::rewriting::edits::Edits;

/// Maximum number of readings of one request, over all combinations of its headers.
const MAX_READINGS: usize = 64;

/// The header names that the routes of a rule match on, in [`alias_order`].
#[derive(Clone, Debug, Default)]
pub(super) struct HeaderNames(Vec<String>);

/// The value that a backend reads for each ambiguous header, or `None` if it sees no such header.
#[derive(Clone, Default)]
pub(super) struct HeaderReading<'a>(Vec<(&'a str, Value<'a>)>);

type Value<'a> = Option<Cow<'a, [u8]>>;

impl HeaderNames {
    /// Indexes the distinct lowercase `names`.
    pub(super) fn new(mut names: Vec<String>) -> Self {
        // The parser accepts only one `Host`, and the proxy writes its own `Connection`.
        names.retain(|name| !matches!(name.as_str(), "host" | "connection"));
        names.sort_by(|one, other| alias_order(one, other));
        HeaderNames(names)
    }

    /// Lists the ways in which backends may read the headers of `head` that routes test, after the
    /// route's `edits`. Returns `None` if there are too many. The result is empty, and nothing is
    /// allocated, if every backend agrees with the router.
    pub(super) fn other_readings<'a>(
        &'a self,
        head: &RequestHead<'a>,
        edits: &Edits,
    ) -> Option<Vec<HeaderReading<'a>>> {
        let mut readings: Vec<HeaderReading<'a>> = Vec::new();
        if self.0.is_empty() {
            return Some(readings);
        }
        let hop_by_hop = listed_in_connection(head.fields);
        let is_forwarded = |index: usize| match Role::of(head.fields[index].name) {
            Role::EndToEnd => !hop_by_hop.contains(index),
            Role::Upgrade => head.upgrade.is_some(),
            role => role != Role::Alias,
        };
        let mut examined = Vec::new();
        for (index, field) in head.fields.iter().enumerate() {
            let Some(name) = self.find(field.name) else { continue };
            let has_name = |field: &Field<'_>| field.name.eq_ignore_ascii_case(name);
            // Backends can only disagree about a header that is spelled differently, dropped or
            // repeated.
            let is_plain = has_name(field)
                && is_forwarded(index)
                && !head.fields[..index].iter().any(has_name);
            if is_plain || edits.replaces(name) || examined.contains(&name) {
                continue;
            }
            examined.push(name);
            let received = head.fields.iter().enumerate().filter(|(index, field)| {
                self.find(field.name) == Some(name) && is_forwarded(*index)
            });
            let values = possible_values(name, &Vec::from_iter(received.map(|(_, field)| *field)));
            if readings.is_empty() {
                readings.push(HeaderReading::default());
            }
            if readings.len() * values.len() > MAX_READINGS {
                return None;
            }
            let mut combinations = Vec::with_capacity(readings.len() * values.len());
            for reading in &readings {
                for value in &values {
                    combinations.push(reading.with(name, value.clone()));
                }
            }
            readings = combinations;
        }
        Some(readings)
    }

    /// Extends `readings` with the simpler values that backends extract from `X-Forwarded-Host` and
    /// `Upgrade`. `keeps_route` receives the fields before and after a simplification, and rejects
    /// spellings that the configuration distinguishes. Returns `None` if there are too many readings.
    pub(super) fn with_simpler_values<'a>(
        &self,
        mut readings: Vec<HeaderReading<'a>>,
        head: &RequestHead<'_>,
        edits: &Edits,
        keeps_route: impl Fn(&[Field<'_>], &[Field<'_>]) -> bool,
    ) -> Option<Vec<HeaderReading<'a>>> {
        let mut count = 0;
        for name in ["x-forwarded-host", "upgrade"] {
            if self.find(name).is_none()
                || edits.replaces(name)
                || simpler_values(name, head.fields).is_empty()
            {
                continue;
            }
            let bases = Vec::from_iter(readings.iter().cloned().chain([HeaderReading::default()]));
            for base in &bases {
                let fields = base.apply(head.fields);
                for value in simpler_values(name, &fields) {
                    count += 1;
                    if count > MAX_READINGS {
                        return None;
                    }
                    let reading = base.with(name, Some(Cow::Owned(value.into_bytes())));
                    if keeps_route(&fields, &reading.apply(head.fields)) {
                        readings.push(reading);
                    }
                }
            }
        }
        Some(readings)
    }

    /// The configured name that a backend may take `name` for.
    fn find(&self, name: &str) -> Option<&str> {
        let start = self.0.partition_point(|known| alias_order(known, name).is_lt());
        let mut similar =
            self.0[start..].iter().take_while(|known| alias_order(known, name).is_eq());
        let first = similar.next()?;
        // Spellings that are both configured are distinct on purpose.
        Some(similar.find(|known| known.eq_ignore_ascii_case(name)).unwrap_or(first).as_str())
    }
}

impl<'a> HeaderReading<'a> {
    /// The request's `fields`, with the ambiguous headers replaced by this reading.
    pub(super) fn apply<'f>(&'f self, fields: &[Field<'f>]) -> Vec<Field<'f>> {
        let mut fields = fields.to_vec();
        for (name, value) in &self.0 {
            fields.retain(|field| !field.name.eq_ignore_ascii_case(name));
            fields.extend(value.as_deref().map(|value| Field { name, value }));
        }
        fields
    }

    /// A copy of this reading in which the header `name` has `value`.
    fn with(&self, name: &'a str, value: Value<'a>) -> Self {
        HeaderReading(self.0.iter().cloned().chain([(name, value)]).collect())
    }
}

/// The values that a backend may read for `name` if it has `received` these spellings of it. A
/// backend may join the lines or pick one, and may ignore aliases such as `X_Name`. `None` stands
/// for an absent header.
fn possible_values<'a>(name: &str, received: &[Field<'a>]) -> Vec<Value<'a>> {
    // The lines of `Cookie` are parts of one value (RFC 9113, section 8.2.3).
    let is_cookie = name == "cookie";
    let separators: &[&[u8]] = if is_cookie { &[b"; "] } else { &[b", ", b","] };
    let mut values = Vec::new();
    for accepts_aliases in [false, true] {
        let fields = received
            .iter()
            .filter(|field| accepts_aliases || field.name.eq_ignore_ascii_case(name));
        let mut lines = Vec::from_iter(fields.map(|field| field.value));
        lines.dedup();
        for separator in separators {
            values.push((!lines.is_empty()).then(|| Cow::Owned(lines.join(*separator))));
        }
    }
    if !is_cookie {
        values.extend(received.iter().map(|field| Some(Cow::Borrowed(field.value))));
    }
    values.sort_unstable();
    values.dedup();
    values
}

/// The list elements of the header `name`, also without a host's trailing dot and port. Values that
/// equal their whole header line are left out.
fn simpler_values(name: &str, fields: &[Field<'_>]) -> Vec<String> {
    let mut values = Vec::new();
    for field in fields.iter().filter(|field| field.name.eq_ignore_ascii_case(name)) {
        let line = String::from_utf8_lossy(field.value);
        for element in line.split(',').map(str::trim) {
            if values.len() > MAX_READINGS {
                break;
            }
            let (host, port) = split_port(element);
            let bare = host.strip_suffix('.').unwrap_or(host);
            if element.len() < line.len() {
                values.push(element.to_owned());
            }
            if bare != element {
                values.push(bare.to_owned());
            }
            if let Some(port) = port
                && bare != host
            {
                values.push(format!("{bare}:{port}"));
            }
        }
    }
    values
}

/// An order in which names are equal if they differ only in case and punctuation.
fn alias_order(one: &str, other: &str) -> Ordering {
    let by_text = || one.bytes().map(fold_alias).cmp(other.bytes().map(fold_alias));
    one.len().cmp(&other.len()).then_with(by_text)
}
