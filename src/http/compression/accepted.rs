//! Parses `Accept-Encoding` (RFC 9110, section 12.5.3).

use super::Coding;
use crate::http::head::elements;

/// The weights of the encodings that a client lists, in thousandths.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Accepted {
    gzip: Option<u16>,
    brotli: Option<u16>,
    zstd: Option<u16>,
    identity: Option<u16>,
    /// The weight of `*`.
    others: Option<u16>,
}

impl Accepted {
    /// Adds one header value. An element with an invalid weight counts as not acceptable.
    pub(super) fn add(&mut self, value: &[u8]) {
        for element in elements(value) {
            let mut parts = element.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
            let name = parts.next().unwrap_or_default();
            let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
            let weight = match name {
                b"*" => &mut self.others,
                _ if is("gzip") || is("x-gzip") => &mut self.gzip,
                _ if is("br") => &mut self.brotli,
                _ if is("zstd") => &mut self.zstd,
                _ if is("identity") => &mut self.identity,
                _ => continue,
            };
            let own = parts.next().map_or(Some(1000), thousandths).unwrap_or(0);
            // If an encoding is listed twice, the lower weight is the safe choice.
            *weight = Some(weight.map_or(own, |weight| weight.min(own)));
        }
    }

    /// The client's preferred encoding among `codings`, or `None` if it prefers no compression.
    pub(super) fn best(&self, codings: &[Coding]) -> Option<Coding> {
        let mut best = None;
        for coding in codings {
            let weight = match coding {
                // A client that sends `*` is not a browser and may only support gzip.
                Coding::Gzip => self.gzip.or(self.others),
                Coding::Brotli => self.brotli,
                Coding::Zstd => self.zstd,
            };
            let weight = weight.unwrap_or(0);
            if weight > best.map_or(0, |(_, weight)| weight) {
                best = Some((*coding, weight));
            }
        }
        best.filter(|(_, weight)| *weight >= self.identity.unwrap_or(0)).map(|(coding, _)| coding)
    }
}

/// Parses a parameter such as `q=0.85`. Returns `None` if it is not a valid weight.
fn thousandths(parameter: &[u8]) -> Option<u16> {
    let (b'q' | b'Q', value) = parameter.split_first()? else { return None };
    let value = value.trim_ascii_start().strip_prefix(b"=")?.trim_ascii_start();
    let (whole, rest) = value.split_first()?;
    let digits = match rest.split_first() {
        None => rest,
        Some((b'.', digits)) => digits,
        Some(_) => return None,
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    match whole {
        b'1' => digits.iter().all(|digit| *digit == b'0').then_some(1000),
        b'0' => {
            let three = digits.iter().chain(b"000").take(3);
            let read = three.fold(0, |sum, digit| sum * 10 + u16::from(digit - b'0'));
            // A nonzero weight below 0.001 still means acceptable.
            Some(if digits.iter().any(|digit| *digit != b'0') { read.max(1) } else { 0 })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn best(fields: &[&str]) -> Option<Coding> {
        let mut accepted = Accepted::default();
        fields.iter().for_each(|value| accepted.add(value.as_bytes()));
        accepted.best(&Coding::ALL)
    }

    #[test]
    fn the_client_chooses_by_weight_and_the_order_decides_among_equals() {
        for (value, coding) in [
            ("gzip, deflate, br, zstd", Some(Coding::Zstd)),
            ("gzip, deflate, br", Some(Coding::Brotli)),
            ("gzip, deflate", Some(Coding::Gzip)),
            ("br;q=1.0, gzip;q=0.8, *;q=0.1", Some(Coding::Brotli)),
            ("zstd;q=0.5, gzip;q=0.501", Some(Coding::Gzip)),
            ("GZip ; Q=0.2,\tx-gzip", Some(Coding::Gzip)),
            ("X-GZIP", Some(Coding::Gzip)),
            ("gzip, identity", Some(Coding::Gzip)),
            ("gzip;q=0.0001", Some(Coding::Gzip)),
            ("identity;q=0, gzip;q=0.1", Some(Coding::Gzip)),
            ("*", Some(Coding::Gzip)),
            ("br, *", Some(Coding::Brotli)),
        ] {
            assert_eq!(best(&[value]), coding, "{value:?}");
        }
        assert_eq!(best(&["gzip", "br"]), Some(Coding::Brotli), "two fields are one list");
    }

    #[test]
    fn what_is_refused_or_not_named_is_not_sent() {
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
        assert_eq!(best(&[]), None, "who says nothing may know no coding");
    }

    #[test]
    fn a_weight_that_is_none_refuses() {
        for weight in
            ["q=", "q", "q=x", "q=2", "q=1.1", "q=-1", "q=0.5x", "q=.5", "x=1", "", "q=01"]
        {
            assert_eq!(best(&[&format!("gzip;{weight}")]), None, "{weight:?}");
        }
        assert_eq!(best(&["gzip;q=x, br"]), Some(Coding::Brotli));
    }
}
