//! Checks that a second response starts with the bytes that the first response has delivered.

/// The comparison of a body with its expected start.
pub(super) struct ExpectedPrefix<'a> {
    prefix: &'a [u8],
    /// The part of `prefix` that has not arrived, or `None` if the body differs.
    missing: Option<&'a [u8]>,
}

impl<'a> ExpectedPrefix<'a> {
    pub(super) fn new(prefix: &'a [u8]) -> Self {
        ExpectedPrefix { prefix, missing: Some(prefix) }
    }

    pub(super) fn is_confirmed(&self) -> bool {
        self.missing.is_some_and(<[u8]>::is_empty)
    }

    pub(super) fn differs(&self) -> bool {
        self.missing.is_none()
    }

    /// Compares the next part of the body. Once the prefix is confirmed, returns the bytes that were
    /// held back, and `data` can follow them.
    pub(super) fn advance(&mut self, data: &[u8]) -> Option<&'a [u8]> {
        let missing = self.missing?;
        self.missing = missing.strip_prefix(&data[..data.len().min(missing.len())]);
        let held_length = self.prefix.len() - missing.len();
        self.is_confirmed().then(|| &std::mem::take(&mut self.prefix)[..held_length])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_a_body_only_if_it_starts_with_the_prefix() {
        let body = b"abcdef";
        for (prefix, matches) in
            [("", true), ("abc", true), ("abcdef", true), ("abd", false), ("abcdefg", false)]
        {
            for size in 1..=body.len() {
                let mut expected = ExpectedPrefix::new(prefix.as_bytes());
                let release = |data| Some([expected.advance(data)?, data].concat());
                let released: Vec<u8> = body.chunks(size).filter_map(release).flatten().collect();
                assert_eq!(released, if matches { &body[..] } else { &[] }, "{prefix}, {size}");
                assert_eq!(expected.is_confirmed(), matches);
            }
        }
    }
}
