//! The parts of a request that appear in the access log.

use std::borrow::Cow;

use crate::http::key_values::mask_query;
use crate::http::owned_head::OwnedRequestHead;

/// The logged strings of a request, in one allocation. A part that could not be parsed is empty.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestStrings {
    text: Box<str>,
    /// The end offset of each part.
    ends: [u32; 8],
}

impl RequestStrings {
    /// Copies the logged strings from `head`. `host` is the host that the request is for. The
    /// values of the query parameters in `secrets` are masked, also in the referer.
    pub(super) fn new(head: &OwnedRequestHead, host: &str, secrets: &[Box<str>]) -> Self {
        // A value is cut at its first byte that is not UTF-8.
        let header = |name: &str| {
            let value = head.fields().value_of(name).unwrap_or_default();
            value.utf8_chunks().next().map_or("", |chunk| chunk.valid())
        };
        let query = mask_query(head.query().unwrap_or_default(), secrets);
        let referer = header("referer");
        let referer = match referer.split_once('?').filter(|_| !secrets.is_empty()) {
            Some((url, query)) => Cow::Owned(format!("{url}?{}", mask_query(query, secrets))),
            None => Cow::Borrowed(referer),
        };
        let parts = [
            head.request_id(),
            head.method(),
            host,
            head.path(),
            if head.query().is_some() { "?" } else { "" },
            &*query,
            header("user-agent"),
            &*referer,
        ];
        let mut text = String::with_capacity(parts.iter().map(|part| part.len()).sum());
        let ends = parts.map(|part| {
            text.push_str(part);
            text.len() as u32
        });
        RequestStrings { text: text.into(), ends }
    }

    pub(crate) fn request_id(&self) -> &str {
        self.part(0)
    }

    pub(crate) fn method(&self) -> &str {
        self.part(1)
    }

    pub(crate) fn host(&self) -> &str {
        self.part(2)
    }

    /// The path and the query, as the client sent them.
    pub(crate) fn target(&self) -> &str {
        &self.text[self.ends[2] as usize..self.ends[5] as usize]
    }

    pub(crate) fn user_agent(&self) -> &str {
        self.part(6)
    }

    pub(crate) fn referer(&self) -> &str {
        self.part(7)
    }

    fn part(&self, index: usize) -> &str {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.text[start as usize..self.ends[index] as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::head::{FieldStorage, HeadLimits};
    use crate::http::request::parse_request;

    #[test]
    fn every_part_can_be_read_back() {
        let bytes = b"GET /a?b=1 HTTP/1.1\r\nHost: c:80\r\nUser-Agent: d\xff\r\nReferer: e\r\n\r\n";
        let mut space = FieldStorage::new();
        let head = parse_request(bytes, &mut space, &HeadLimits::default()).unwrap().unwrap();
        let strings = RequestStrings::new(&OwnedRequestHead::new(&head, "7", None), head.host, &[]);
        assert_eq!([strings.request_id(), strings.method(), strings.host()], ["7", "GET", "c:80"]);
        assert_eq!(
            [strings.target(), strings.user_agent(), strings.referer()],
            ["/a?b=1", "d", "e"]
        );
    }
}
