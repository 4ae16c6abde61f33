//! Responses to `dns` health checks.

use tidegate_base::health::{DatagramCheck, Finding};

const QUERY_ID: u16 = 0x1234;

/// A check passes only if the response has no error, and repeats the query's ID and question.
pub fn fuzz(bytes: &[u8]) {
    if let Some(Finding::Up(_)) = check().evaluate(QUERY_ID, bytes) {
        let query = check().request(QUERY_ID);
        assert_eq!((&bytes[..2], bytes[2] >> 7, bytes[3] & 0x0f), (&query[..2], 1, 0));
        assert!(bytes[12..query.len()].eq_ignore_ascii_case(&query[12..]));
    }
}

/// The query itself, a successful response, a referral and `SERVFAIL`.
pub fn seeds() -> Vec<Vec<u8>> {
    let query = check().request(QUERY_ID);
    let with_flags = |flags: u16| [&query[..2], &flags.to_be_bytes(), &query[4..]].concat();
    [0x0100, 0x8580, 0x8100, 0x8182].map(with_flags).to_vec()
}

fn check() -> DatagramCheck {
    DatagramCheck::Dns { name: "example.test".to_owned() }
}
