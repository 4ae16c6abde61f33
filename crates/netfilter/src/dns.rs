//! Recognizes DNS queries (RFC 1035, section 4.1). The port is no evidence, because tunnels also use
//! port 53.

const HEADER_LENGTH: usize = 12;
const MAX_LABEL_LENGTH: u8 = 63;
/// The response flag and the opcode, which are 0 in a standard query.
const KIND_MASK: u8 = 0xf8;
/// The classes IN, CH and ANY.
const CLASSES: [u8; 3] = [1, 3, 255];

/// Whether `payload` is a standard query with one question.
pub(crate) fn is_query(payload: &[u8]) -> bool {
    let Some((header, mut rest)) = payload.split_first_chunk::<HEADER_LENGTH>() else {
        return false;
    };
    // The only other records are additional ones, such as OPT and TSIG.
    let [_, _, flags, _, 0, 1, 0, 0, 0, 0, 0, additional @ 0..=2] = *header else { return false };
    while let [length @ 1..=MAX_LABEL_LENGTH, after @ ..] = rest {
        rest = after.get(usize::from(*length)..).unwrap_or_default();
    }
    // The root label precedes the type and the class.
    let [0, _, _, 0, class, records @ ..] = rest else { return false };
    flags & KIND_MASK == 0 && CLASSES.contains(class) && records.is_empty() == (additional == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &[u8] = b"\xab\xcd\x01\x20\0\x01\0\0\0\0\0\0\x07example\x03com\0\0\x1c\0\x01";
    const OPT_RECORD: &[u8] = b"\0\0\x29\x04\xd0\0\0\0\0\0\0";

    #[test]
    fn queries_with_and_without_edns_are_recognized() {
        let mut with_edns = [QUERY, OPT_RECORD].concat();
        assert!(is_query(QUERY) && !is_query(&with_edns));
        with_edns[11] = 1;
        assert!(is_query(&with_edns));
    }

    #[test]
    fn responses_and_truncated_queries_are_not_queries() {
        let mut response = QUERY.to_vec();
        response[2] |= 0x80;
        assert!(!is_query(&response) && !is_query(&[0; 148]));
        assert!((0..QUERY.len()).all(|length| !is_query(&QUERY[..length])));
    }
}
