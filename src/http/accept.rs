//! Selects the format of a local response from the client's `Accept` header (RFC 9110, section
//! 12.5.1).

use super::field_name::same;
use super::message::Field;

/// The format of a response body.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// Plain text, for terminals and clients that accept any type: curl, wget, images, scripts.
    #[default]
    Text,
    /// JSON, for programs that request it.
    Json,
    /// HTML, which browsers list first when they open a page.
    Html,
}

/// How well a media range matches: its quality in thousandths, its specificity and its position.
type Fit = (u16, u8, std::cmp::Reverse<usize>);

/// The formats that a client accepts, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accept([Option<Format>; 3]);

impl Accept {
    /// Used when the client sends no `Accept` header or its request could not be parsed.
    pub const ANYTHING: Self = Self([Some(Format::Text), Some(Format::Json), Some(Format::Html)]);

    /// Parses the `Accept` headers among `fields`.
    pub fn by(fields: &[Field<'_>]) -> Self {
        let says = |field: &&Field<'_>| same(field.name, "accept") && !field.value.is_empty();
        let mut accepts = fields.iter().filter(says).peekable();
        if accepts.peek().is_none() {
            return Self::ANYTHING;
        }
        let ranges = accepts.flat_map(|field| field.value.split(|byte| *byte == b','));
        let mut fits: [(Option<Fit>, Format); 3] =
            [Format::Text, Format::Json, Format::Html].map(|format| (None, format));
        for (place, range) in ranges.enumerate() {
            let mut parts = range.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
            let kind = parts.next().unwrap_or_default();
            let quality = parts.find_map(quality).unwrap_or(1000);
            for (fit, format) in &mut fits {
                let narrow = format.narrowness(kind);
                // If several ranges match a type, the most specific range applies.
                if narrow > fit.map_or(0, |(_, narrow, _)| narrow) {
                    *fit = Some((quality, narrow, std::cmp::Reverse(place)));
                }
            }
        }
        // The sort is stable, so equally preferred formats keep their order.
        fits.sort_by_key(|(fit, _)| std::cmp::Reverse(*fit));
        Self(fits.map(|(fit, format)| fit.filter(|fit| fit.0 > 0).map(|_| format)))
    }

    /// The preferred format. Falls back to text if the client accepts none, because a response in
    /// the wrong format is more useful than no response.
    pub fn best(self) -> Format {
        self.0[0].unwrap_or_default()
    }

    /// The preferred format among those for which `there` is true, if any. A client that prefers
    /// JSON is a program and never gets another format, although its list often ends with `*/*`.
    pub fn best_of(self, there: impl Fn(Format) -> bool) -> Option<Format> {
        let mut taken = self.0.into_iter().flatten();
        let program = self.best() == Format::Json;
        taken.find(|format| there(*format) && (!program || *format == Format::Json))
    }
}

impl Format {
    /// The value of `Content-Type`.
    pub fn content_type(self) -> &'static str {
        match self {
            Self::Text => "text/plain; charset=utf-8",
            Self::Json => "application/json",
            Self::Html => "text/html; charset=utf-8",
        }
    }

    /// The specificity of `range`: 3 for an exact match, 2 for `type/*`, 1 for `*/*`, 0 for no
    /// match.
    fn narrowness(self, range: &[u8]) -> u8 {
        let is = |known: &str| range.eq_ignore_ascii_case(known.as_bytes());
        let (named, family) = match self {
            Self::Text => (is("text/plain"), is("text/*")),
            Self::Json => {
                let suffixed =
                    range.len() > 5 && range[range.len() - 5..].eq_ignore_ascii_case(b"+json");
                (is("application/json") || suffixed, is("application/*"))
            }
            Self::Html => (is("text/html") || is("application/xhtml+xml"), is("text/*")),
        };
        match (named, family) {
            (true, _) => 3,
            (_, true) => 2,
            _ => u8::from(is("*/*")),
        }
    }
}

/// Parses a parameter such as `q=0.85` into thousandths. Returns `None` for other parameters.
fn quality(parameter: &[u8]) -> Option<u16> {
    let value = parameter.strip_prefix(b"q=").or_else(|| parameter.strip_prefix(b"Q="))?;
    let (whole, digits) = value.split_first()?;
    if *whole != b'0' {
        return Some(1000);
    }
    let digits = digits.iter().skip(1).chain(b"000").take(3);
    Some(digits.fold(0, |sum, digit| sum * 10 + u16::from(digit.saturating_sub(b'0').min(9))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept(accept: &str) -> Accept {
        Accept::by(&[Field { name: "accept", value: accept.as_bytes() }])
    }

    fn preferred(text: &str) -> Format {
        accept(text).best()
    }

    #[test]
    fn terminals_get_text_browsers_pages_and_programs_json() {
        assert_eq!(Accept::by(&[]).best(), Format::Text);
        assert_eq!(preferred("*/*"), Format::Text);
        let page = "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8";
        assert_eq!(preferred(page), Format::Html);
        assert_eq!(preferred("image/avif,image/webp,*/*;q=0.8"), Format::Text);
        assert_eq!(preferred("application/json, text/plain, */*"), Format::Json);
        assert_eq!(preferred("application/json, text/javascript, */*; q=0.01"), Format::Json);
        assert_eq!(preferred("application/problem+json"), Format::Json);
    }

    #[test]
    fn qualities_decide_and_the_narrowest_range_has_the_say() {
        assert_eq!(preferred("text/html;q=0.4, application/json;q=0.5"), Format::Json);
        assert_eq!(preferred("text/html;q=0.45, application/json;q=0.4"), Format::Html);
        assert_eq!(preferred("text/plain;q=0, */*"), Format::Json);
        assert_eq!(preferred("text/html;level=1;q=0.1, text/*"), Format::Text);
        assert_eq!(preferred("text/html;q=0, application/json;q=0.000"), Format::Text);
        assert_eq!(preferred("image/png"), Format::Text);
        assert_eq!(preferred(",;q=,;;q=x, text/html"), Format::Html);
    }

    #[test]
    fn of_some_forms_the_best_that_the_client_takes_is_chosen_and_programs_get_json_or_nothing() {
        let best_of = |text: &str, there: &[Format]| accept(text).best_of(|f| there.contains(&f));
        let page = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
        let (html, json) = (&[Format::Html][..], &[Format::Html, Format::Json][..]);
        for (text, there, chosen) in [
            (page, json, Some(Format::Html)),
            (page, &[Format::Json], Some(Format::Json)),
            ("*/*", html, Some(Format::Html)),
            ("text/html", &[Format::Json], None),
            ("application/json", html, None),
            ("application/json, text/plain, */*", html, None),
            ("application/json, text/plain, */*", json, Some(Format::Json)),
            ("image/png", html, None),
        ] {
            assert_eq!(best_of(text, there), chosen, "{text} {there:?}");
        }
        assert_eq!(Accept::ANYTHING.best_of(|format| format == Format::Html), Some(Format::Html));
    }
}
