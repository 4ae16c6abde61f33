//! Parses `Accept-Encoding` (RFC 9110, section 12.5.3).

use super::ContentEncoding;
use crate::message::head::elements;

/// The weights of the encodings that a client lists, in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AcceptEncoding {
    gzip: Option<u16>,
    brotli: Option<u16>,
    zstd: Option<u16>,
    identity: Option<u16>,
    /// The weight of `*`.
    wildcard: Option<u16>,
}

impl AcceptEncoding {
    /// Adds one header value. An element with an invalid weight counts as not acceptable.
    pub(super) fn add(&mut self, value: &[u8]) {
        for element in elements(value) {
            let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
            let name = parts.next().unwrap_or_default();
            let matches_name = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
            let weight = match name {
                b"*" => &mut self.wildcard,
                _ if matches_name("gzip") || matches_name("x-gzip") => &mut self.gzip,
                _ if matches_name("br") => &mut self.brotli,
                _ if matches_name("zstd") => &mut self.zstd,
                _ if matches_name("identity") => &mut self.identity,
                _ => continue,
            };
            let parsed_weight = match parts.next() {
                Some(parameter) => parse_qvalue(parameter).unwrap_or(0),
                // Weights are in thousandths, and the default is `q=1`.
                None => 1000,
            };
            // If an encoding is listed twice, the lower weight is the safe choice.
            *weight = Some(weight.map_or(parsed_weight, |weight| weight.min(parsed_weight)));
        }
    }

    /// The client's preferred encoding among `encodings`, or `None` if it prefers no compression.
    pub(super) fn best(&self, encodings: &[ContentEncoding]) -> Option<ContentEncoding> {
        let mut best = None;
        for encoding in encodings {
            let weight = match encoding {
                // A client that sends `*` is not a browser and may only support gzip.
                ContentEncoding::Gzip => self.gzip.or(self.wildcard),
                ContentEncoding::Brotli => self.brotli,
                ContentEncoding::Zstd => self.zstd,
            };
            let weight = weight.unwrap_or(0);
            if weight > best.map_or(0, |(_, weight)| weight) {
                best = Some((*encoding, weight));
            }
        }
        let (encoding, weight) = best?;
        if weight >= self.identity.unwrap_or(0) { Some(encoding) } else { None }
    }
}

/// Parses a parameter such as `q=0.85` into thousandths. Returns `None` if it is invalid.
fn parse_qvalue(parameter: &[u8]) -> Option<u16> {
    let (b'q' | b'Q', value) = parameter.split_first()? else { return None };
    let value = value.trim_ascii_start().strip_prefix(b"=")?.trim_ascii_start();
    let (integer_part, rest) = value.split_first()?;
    let digits = match rest.split_first() {
        None => rest,
        Some((b'.', digits)) => digits,
        Some(_) => return None,
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    match integer_part {
        b'1' => digits.iter().all(|digit| *digit == b'0').then_some(1000),
        b'0' => {
            let decimals = digits.iter().chain(b"000").take(3);
            let weight = decimals.fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'));
            // A nonzero weight below 0.001 still means acceptable.
            Some(if digits.iter().any(|digit| *digit != b'0') { weight.max(1) } else { 0 })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn best(fields: &[&str]) -> Option<ContentEncoding> {
        let mut accepted = AcceptEncoding::default();
        fields.iter().for_each(|value| accepted.add(value.as_bytes()));
        accepted.best(&ContentEncoding::ALL)
    }

    #[test]
    fn highest_weight_wins_and_server_order_breaks_ties() {
        for (value, encoding) in [
            ("gzip, deflate, br, zstd", Some(ContentEncoding::Zstd)),
            ("gzip, deflate, br", Some(ContentEncoding::Brotli)),
            ("gzip, deflate", Some(ContentEncoding::Gzip)),
            ("br;q=1.0, gzip;q=0.8, *;q=0.1", Some(ContentEncoding::Brotli)),
            ("zstd;q=0.5, gzip;q=0.501", Some(ContentEncoding::Gzip)),
            ("GZip ; Q=0.2,\tx-gzip", Some(ContentEncoding::Gzip)),
            ("X-GZIP", Some(ContentEncoding::Gzip)),
            ("gzip, identity", Some(ContentEncoding::Gzip)),
            ("gzip;q=0.0001", Some(ContentEncoding::Gzip)),
            ("identity;q=0, gzip;q=0.1", Some(ContentEncoding::Gzip)),
            ("*", Some(ContentEncoding::Gzip)),
            ("br, *", Some(ContentEncoding::Brotli)),
        ] {
            assert_eq!(best(&[value]), encoding, "{value:?}");
        }
        assert_eq!(best(&["gzip", "br"]), Some(ContentEncoding::Brotli), "two fields are one list");
    }

    #[test]
    fn excluded_or_unlisted_encoding_is_not_selected() {
        for value in [
            "",
            " , ,",
            "deflate",
            "identity",
            "compress, bzip2",
            "gzip;q=0",
            "gzip;q=0.000",
            "gzip;q=0, *",
            "*;q=0",
            // Chrome sends this for media requests.
            "identity;q=1, *;q=0",
            "gzip;q=0.5, identity;q=0.8",
            "gzipped",
            "gzip-9",
            "gzip;q=0, gzip",
        ] {
            assert_eq!(best(&[value]), None, "{value:?}");
        }
        assert_eq!(best(&[]), None, "a missing header means no compression");
    }

    #[test]
    fn invalid_weight_excludes_encoding() {
        for weight in
            ["q=", "q", "q=x", "q=2", "q=1.1", "q=-1", "q=0.5x", "q=.5", "x=1", "", "q=01"]
        {
            assert_eq!(best(&[&format!("gzip;{weight}")]), None, "{weight:?}");
        }
        assert_eq!(best(&["gzip;q=x, br"]), Some(ContentEncoding::Brotli));
    }
}
