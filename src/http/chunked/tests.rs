use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

/// The forwarded bytes, the number of bytes consumed, and whether the body has ended.
type Read = Result<(Vec<u8>, usize, bool), ChunkedError>;

/// Reads `input` in pieces, cycling through `lengths` for their sizes.
fn read(input: &[u8], output: Output, lengths: &[usize]) -> Read {
    let (mut body, mut sent, mut used) = (ChunkedBody::new(output), Vec::new(), 0);
    let mut content = 0;
    for length in lengths.iter().cycle() {
        let mut part = input[used..].iter().take(*length).copied().collect::<Vec<_>>();
        let filtered = body.filter(&mut part)?;
        assert!(filtered.forward <= filtered.used && filtered.content <= filtered.forward);
        assert_eq!(part[filtered.used..], input[used..][filtered.used..part.len()]);
        sent.extend(&part[..filtered.forward]);
        used += filtered.used;
        content += filtered.content;
        if filtered.ended || used == input.len() {
            sent.extend(body.trailers());
            assert!(output == Output::Chunks || content == sent.len());
            return Ok((sent, used, filtered.ended));
        }
    }
    unreachable!("the lengths go round")
}

/// Reads `input` both in one piece and byte by byte. The results must match.
#[track_caller]
fn chunks(input: &str) -> Read {
    let whole = read(input.as_bytes(), Output::Chunks, &[usize::MAX]);
    assert_eq!(read(input.as_bytes(), Output::Chunks, &[1]), whole, "byte by byte");
    whole
}

#[track_caller]
fn passes(input: &str, sent: &str) {
    let input = format!("{input}GET /");
    assert_eq!(chunks(&input), Ok((sent.into(), input.len() - 5, true)), "{input:?}");
}

#[test]
fn trailers_are_filtered_alike_as_text_and_as_fields() {
    let mut body = ChunkedBody::new(Output::Apart);
    body.filter(&mut b"0\r\nX-Sum:1 \r\nHost: a\r\n\r\n".to_vec()).unwrap();
    let fields = [Field { name: "X-Sum", value: b"1" }, Field { name: "Host", value: b"a" }];
    let filtered = filter_trailers(fields.into_iter(), false, 0).unwrap();
    assert!(filtered.iter().eq([fields[0]]));
    assert_eq!(body.trailer_fields(), Some(filtered));
    let large = [Field { name: "a", value: &[b'x'; 32 * 1024] }];
    assert_eq!(filter_trailers(large.into_iter(), false, 0), Err(ChunkedError::TrailersTooLarge));
}

#[test]
fn a_plain_body_stays_as_it_is() {
    for body in [
        "0\r\n\r\n",
        "000\r\n\r\n",
        "5\r\nhello\r\n0\r\n\r\n",
        "0000000000000005\r\nhello\r\nA\r\n0123456789\r\na\r\n\r\n\r\n\r\n\r\n\r\n\r\n0\r\n\r\n",
    ] {
        passes(body, body);
    }
}

#[test]
fn extensions_are_dropped() {
    passes("5;a=b\r\nhello\r\n0;c\r\n\r\n", "5\r\nhello\r\n0\r\n\r\n");
    passes("5; a = \"0;\t\u{e4}\" ;b\r\nhello\r\n0\r\n\r\n", "5\r\nhello\r\n0\r\n\r\n");
    let longest = "x".repeat(255);
    passes(
        &format!("1;{longest}\r\na\r\n1;{longest}\r\nb\r\n0\r\n\r\n"),
        "1\r\na\r\n1\r\nb\r\n0\r\n\r\n",
    );
    assert_eq!(chunks(&format!("1;{longest}x\r\na\r\n")), Err(ChunkedError::Extension));
    for extension in ["a\nb", "a\0", "a\u{7f}"] {
        assert_eq!(chunks(&format!("1;{extension}\r\na\r\n")), Err(ChunkedError::Extension));
    }
    assert_eq!(chunks("1;a\rb\r\n"), Err(ChunkedError::LineEnd));
}

/// Some servers pad sizes to eight characters, and the grammar allows whitespace around extensions.
/// It is not forwarded, because other parsers read the output.
#[test]
fn white_space_behind_a_size_is_dropped() {
    passes("5     \r\nhello\r\n0 \t\r\n\r\n", "5\r\nhello\r\n0\r\n\r\n");
    passes("5 ; a = b ;\tc\r\nhello\r\n0\t;d\r\n\r\n", "5\r\nhello\r\n0\r\n\r\n");
    let longest = " ".repeat(256);
    passes(&format!("1{longest}\r\na\r\n0\r\n\r\n"), "1\r\na\r\n0\r\n\r\n");
    assert_eq!(chunks(&format!("1{longest} \r\na\r\n")), Err(ChunkedError::Size));
    assert_eq!(chunks(&format!("1 ;{}\r\na\r\n", "x".repeat(255))), Err(ChunkedError::Extension));
    assert_eq!(chunks("1 \rb\r\n"), Err(ChunkedError::LineEnd));
}

#[test]
fn the_content_can_be_had_alone() {
    let body = b"5;a\r\nhello\r\n1\r\n \r\n5\r\nworld\r\n0\r\nDigest: x\r\n\r\nGET /";
    for lengths in [[1, 1], [3, 5], [usize::MAX, 1]] {
        let read = read(body, Output::Content, &lengths);
        assert_eq!(read, Ok((b"hello world".to_vec(), body.len() - 5, true)));
    }
}

#[test]
fn sizes_that_others_may_read_otherwise_are_refused() {
    for size in [
        "",
        "+5",
        "-5",
        " 5",
        "\t5",
        "5 5",
        "5 \t5",
        "5 a;b",
        "5 \n",
        "5 \0",
        " ",
        " ;a",
        "0x5",
        "5h",
        "5,5",
        "_5",
        ";a",
        "00000000000000005",
        "8000000000000000",
        "ffffffffffffffff",
        "10000000000000005",
        "5\n",
    ] {
        let body = format!("{size}\r\nhello\r\n0\r\n\r\n");
        assert_eq!(chunks(&body), Err(ChunkedError::Size), "{size:?}");
    }
    assert_eq!(
        chunks("7fffffffffffffff\r\nhello"),
        Ok((b"7fffffffffffffff\r\nhello".to_vec(), 23, false))
    );
}

#[test]
fn every_line_and_every_chunk_ends_with_crlf() {
    for body in [
        "5\rhello",
        "5\r\rhello",
        "5\r\nhello0\r\n\r\n",
        "5\r\nhello\n0\r\n\r\n",
        "5\r\nhello\r0\r\n\r\n",
        "5\r\nhello world\r\n",
        "0\r\n\r\r",
        "0\r\nA: b\rc",
        "0\r\n\rA: b\r\n\r\n",
    ] {
        assert_eq!(chunks(body), Err(ChunkedError::LineEnd), "{body:?}");
    }
    assert_eq!(chunks("0\r\n\n"), Err(ChunkedError::Trailer));
}

#[test]
fn trailers_pass_without_those_that_say_something_of_the_message() {
    passes("0\r\nDigest: x\r\nB:\r\n\r\n", "0\r\nDigest: x\r\nB:\r\n\r\n");
    passes("0\r\nHost: a\r\nDigest: x\r\ncontent-length: 5\r\n\r\n", "0\r\nDigest: x\r\n\r\n");
    passes("0\r\nTransfer-Encoding: chunked\r\nX-Forwarded-For: a\r\n\r\n", "0\r\n\r\n");
}

#[test]
fn malformed_and_too_many_trailers_are_refused() {
    for line in ["A : b", " a: b", "a", ": b", "a: \0", "a: b\nc: d"] {
        assert_eq!(chunks(&format!("0\r\n{line}\r\n\r\n")), Err(ChunkedError::Trailer), "{line:?}");
    }
    let lines = |count| format!("0\r\n{}\r\n", "Host: 78\r\n".repeat(count));
    passes(&lines(4096), "0\r\n\r\n");
    assert_eq!(chunks(&lines(4097)), Err(ChunkedError::TrailersTooLarge));
}

#[test]
fn nothing_is_taken_after_the_end_and_no_room_without_trailers() {
    let mut body = ChunkedBody::new(Output::Chunks);
    let mut buffer = *b"1\r\na\r\n0\r\n\r\n0\r\n\r\n";
    let end = Filtered { forward: 11, used: 11, content: 1, ended: true };
    assert_eq!(body.filter(&mut buffer), Ok(end));
    assert_eq!(body.filter(&mut buffer), Ok(Filtered { ended: true, ..Filtered::default() }));
    assert_eq!(body.trailers.capacity(), 0);
    assert!(size_of::<ChunkedBody>() <= 40);
}

/// An independent, non-streaming reference decoder. Returns `None` for invalid or truncated input.
fn decode(mut input: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    fn line(input: &[u8]) -> Option<(String, &[u8])> {
        let end = input.windows(2).position(|end| end == b"\r\n")?;
        let line: String = input[..end].iter().copied().map(char::from).collect();
        let clean = line.chars().all(|c| c == '\t' || !c.is_ascii_control());
        clean.then_some((line, &input[end + 2..]))
    }
    let mut content = Vec::new();
    loop {
        let (head, rest) = line(input)?;
        let size = head.split(';').next()?.trim_end_matches([' ', '\t']);
        let hexadecimal = size.chars().all(|c| c.is_ascii_hexdigit()) && size.len() <= 16;
        let size = usize::from_str_radix(size, 16).ok().filter(|_| hexadecimal)?;
        input = rest;
        if size == 0 {
            break;
        }
        content.extend(input.get(..size)?);
        input = input[size..].strip_prefix(b"\r\n")?;
    }
    loop {
        let (field, rest) = line(input)?;
        input = rest;
        if field.is_empty() {
            return Some((content, input));
        }
        let name = field.split_once(':')?.0;
        let token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
        if name.is_empty() || !name.chars().all(token) {
            return None;
        }
    }
}

/// Generates encoded bodies along with their content.
fn bodies() -> impl Strategy<Value = (Vec<u8>, Vec<u8>)> {
    let extension =
        prop_oneof![3 => Just(String::new()), 1 => "[ \t]{0,3};[ -~]{0,9}", 1 => "[ \t]{1,9}"];
    let chunk = (vec(any::<u8>(), 1..40), 0..3_usize, extension);
    let trailer = prop_oneof!["[A-Za-z-]{1,9}: ?[ -~]{0,9}", Just("Host: a".to_owned())];
    (vec(chunk, 0..6), vec(trailer, 0..3)).prop_map(|(chunks, trailers)| {
        let (mut body, mut content) = (Vec::new(), Vec::new());
        for (data, zeros, extension) in chunks {
            let head = format!("{}{:x}{extension}\r\n", "0".repeat(zeros), data.len());
            body.extend([head.as_bytes(), &data, b"\r\n"].concat());
            content.extend(data);
        }
        body.extend(b"0\r\n");
        trailers.iter().for_each(|line| body.extend([line.as_bytes(), b"\r\n"].concat()));
        body.extend(b"\r\n");
        (body, content)
    })
}

fn config() -> ProptestConfig {
    ProptestConfig {
        cases: 256,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(9112),
        ..ProptestConfig::default()
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn however_it_is_cut_a_body_comes_out_the_same(
        (body, content) in bodies(),
        lengths in vec(1..20_usize, 1..5),
    ) {
        let whole = read(&body, Output::Chunks, &[usize::MAX]);
        prop_assert_eq!(&read(&body, Output::Chunks, &lengths), &whole);
        let (sent, used, ended) = whole.unwrap();
        prop_assert_eq!((used, ended), (body.len(), true));
        prop_assert_eq!(decode(&sent), Some((content.clone(), &[][..])));
        let alone = read(&body, Output::Content, &lengths);
        prop_assert_eq!(alone, Ok((content, used, true)));
    }

    #[test]
    fn a_damaged_body_is_read_as_the_plain_decoder_reads_it(
        (mut body, _) in bodies(),
        at in any::<prop::sample::Index>(),
        byte in prop::sample::select(&b"\r\n 0f;:+\0a"[..]),
        insert in any::<bool>(),
        lengths in vec(1..20_usize, 1..5),
    ) {
        let at = at.index(body.len());
        if insert { body.insert(at, byte) } else { body[at] = byte }
        let whole = read(&body, Output::Content, &[usize::MAX]);
        prop_assert_eq!(&read(&body, Output::Content, &lengths), &whole);
        let read = whole.ok().filter(|(_, _, ended)| *ended);
        let read = read.map(|(content, used, _)| (content, &body[used..]));
        prop_assert_eq!(read, decode(&body));
    }
}
