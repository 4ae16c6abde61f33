//! A response as a client received it.

pub(super) struct Response {
    /// The status line and the headers.
    pub(super) head: String,
    pub(super) body: Vec<u8>,
}

impl Response {
    /// Splits `message` after its headers.
    #[track_caller]
    pub(super) fn parse(message: &[u8]) -> Response {
        let Some(end) = message.windows(4).position(|window| window == b"\r\n\r\n") else {
            panic!("incomplete response: {:?}", String::from_utf8_lossy(message));
        };
        let head = String::from_utf8_lossy(&message[..end]).into_owned();
        Response { head, body: message[end + 4..].to_vec() }
    }

    pub(super) fn status(&self) -> u16 {
        self.head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status")
    }

    /// The value of the first header with this name.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().skip(1).filter_map(|line| line.split_once(':'));
        headers.find(|(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    /// Whether `Cache-Status` has this parameter, such as `hit` or `fwd=stale`.
    pub(super) fn has_cache_status(&self, parameter: &str) -> bool {
        self.header("cache-status").unwrap_or_default().split("; ").any(|part| part == parameter)
    }

    /// Asserts the status, the body, and these parameters of `Cache-Status`.
    #[track_caller]
    pub(super) fn assert(&self, status: u16, parameters: &[&str], body: &[u8]) {
        let head = &self.head;
        assert_eq!(self.status(), status, "{head}");
        for parameter in parameters {
            assert!(self.has_cache_status(parameter), "Cache-Status lacks {parameter}:\n{head}");
        }
        let start = String::from_utf8_lossy(&self.body[..self.body.len().min(60)]);
        let (length, expected) = (self.body.len(), body.len());
        assert!(self.body == body, "wrong body {start:?}, {length} of {expected} bytes:\n{head}");
    }
}
