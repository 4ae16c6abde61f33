use proptest::prelude::*;

use super::*;

/// Feeds `responses` one byte at a time. Returns everything that was sent, and the result.
fn run_dialogue(kind: &CheckKind, responses: &[&[u8]]) -> (Vec<Vec<u8>>, Option<Finding>) {
    feed(&mut *dialogue(kind).unwrap(), responses)
}

pub(super) fn feed(
    dialogue: &mut dyn Dialogue,
    responses: &[&[u8]],
) -> (Vec<Vec<u8>>, Option<Finding>) {
    let mut sent: Vec<Vec<u8>> = Some(dialogue.opening()).into_iter().collect();
    let mut received = Vec::new();
    for byte in responses.concat() {
        received.push(byte);
        match dialogue.read(&received) {
            Step::Continue { used, send } => {
                received.drain(..used);
                sent.extend(Some(send).filter(|send| !send.is_empty()));
            }
            Step::End { send, finding } => {
                sent.extend(Some(send).filter(|send| !send.is_empty()));
                return (sent, Some(finding));
            }
        }
    }
    (sent, None)
}

fn check_result(kind: &CheckKind, responses: &[&[u8]]) -> Finding {
    run_dialogue(kind, responses).1.expect("the check has a result")
}

fn exchange_check(send: &str, expect: &str) -> CheckKind {
    CheckKind::Exchange { send: send.into(), expect: expect.into() }
}

pub(super) fn mysql() -> CheckKind {
    CheckKind::Mysql { user: "check".into() }
}

fn postgresql() -> CheckKind {
    CheckKind::Postgresql { user: "postgres".into(), database: "app".into() }
}

pub(super) fn redis(password: Option<&str>) -> CheckKind {
    CheckKind::Redis { user: None, password: password.map(Password::new) }
}

pub(super) fn mysql_packet(sequence_id: u8, content: &[u8]) -> Vec<u8> {
    [&[content.len() as u8, 0, 0, sequence_id], content].concat()
}

pub(super) fn mysql_error(sequence_id: u8, code: u16, text: &str) -> Vec<u8> {
    mysql_packet(sequence_id, &[&[0xff], &code.to_le_bytes()[..], text.as_bytes()].concat())
}

fn pg_message(kind: u8, content: &[u8]) -> Vec<u8> {
    [&[kind], &(content.len() as u32 + 4).to_be_bytes()[..], content].concat()
}

fn pg_error(state: &str, text: &str) -> Vec<u8> {
    pg_message(b'E', format!("SFATAL\0VFATAL\0C{state}\0M{text}\0\0").as_bytes())
}

#[test]
fn expected_text_matches_across_reads_and_after_other_data() {
    let kind = exchange_check("INFO\r\n", "role:master");
    let (sent, finding) = run_dialogue(&kind, &[b"$99\r\nrole:rolerole:mas", b"ter\r\n"]);
    assert_eq!(sent, [b"INFO\r\n"]);
    assert_eq!(finding, Some(Finding::Up("response matches".into())));
    assert_eq!(run_dialogue(&kind, &[b"role:slave\r\nrole:maste"]).1, None);
}

#[test]
fn redis_check_sends_auth_ping_and_quit() {
    let (sent, finding) = run_dialogue(&redis(None), &[b"+PONG\r\n"]);
    assert_eq!(sent, [&b"*1\r\n$4\r\nPING\r\n"[..], b"*1\r\n$4\r\nQUIT\r\n"]);
    assert_eq!(finding, Some(Finding::Up("PONG".into())));
    let (sent, finding) = run_dialogue(&redis(Some("s e")), &[b"+OK\r\n", b"+PONG\r\n"]);
    assert_eq!(sent[0], b"*2\r\n$4\r\nAUTH\r\n$3\r\ns e\r\n");
    assert_eq!((sent.len(), finding), (3, Some(Finding::Up("PONG".into()))));
}

#[test]
fn redis_errors_are_classified() {
    let down_reason = |password, response: &[u8]| match check_result(&redis(password), &[response])
    {
        Finding::Down(text) => text,
        other => panic!("{other:?}"),
    };
    let loading = b"-LOADING Redis is loading the dataset in memory\r\n";
    assert_eq!(down_reason(None, loading), "LOADING Redis is loading the dataset in memory");
    assert!(down_reason(None, b"-NOAUTH Authentication required.\r\n").contains("set `password`"));
    assert!(down_reason(Some("a"), b"-WRONGPASS invalid\r\n").starts_with("WRONGPASS"));
    assert!(down_reason(None, &[b'x'; 5000]).contains("not a Redis response"));
    let full = check_result(&redis(None), &[b"-ERR max number of clients reached\r\n"]);
    assert!(matches!(full, Finding::Full(_)));
    // The server has no password, for example during a configuration change.
    let no_password_error =
        b"-ERR AUTH <password> called without any password configured for the default user.\r\n";
    assert_eq!(
        check_result(&redis(Some("a")), &[no_password_error, b"+PONG\r\n"]),
        Finding::Up("PONG".into())
    );
}

#[test]
fn mysql_check_logs_in_queries_and_quits() {
    let greeting = mysql_packet(0, b"\x0a8.4.1\0\x01\0\0\0abcdefgh\0");
    let ok = mysql_packet(2, &[0, 0, 0, 2, 0, 0, 0]);
    let done = mysql_packet(1, &[0, 0, 0, 2, 0, 0, 0]);
    let (sent, finding) = run_dialogue(&mysql(), &[&greeting, &ok, &done]);
    assert_eq!(finding, Some(Finding::Up("logged in, 8.4.1".into())));
    assert_eq!(sent[0], b"", "the server speaks first");
    let login = &sent[1];
    assert_eq!((login[0] as usize, login[3]), (login.len() - 4, 1), "length and sequence ID");
    assert!(login[36..].starts_with(b"check\0\0"), "the user, and no password");
    assert_eq!(sent[2..], [b"\x05\0\0\0\x03DO 1".to_vec(), vec![1, 0, 0, 0, 1]]);

    let switch = mysql_packet(2, b"\xfecaching_sha2_password\0nonce");
    let (sent, finding) =
        run_dialogue(&mysql(), &[&greeting, &switch, &mysql_packet(4, &[0]), &done]);
    assert_eq!(sent[2], [0, 0, 0, 3], "an empty response with the next sequence ID");
    assert!(matches!(finding, Some(Finding::Up(_))));
}

#[test]
fn server_that_requires_tls_is_up() {
    let greeting = mysql_packet(0, b"\x0a8.4.1\0");
    for (code, text) in [(3159, "#HY000insecure transport"), (9002, "SSL connection is required.")]
    {
        let finding = check_result(&mysql(), &[&greeting, &mysql_error(2, code, text)]);
        assert!(matches!(finding, Finding::Up(_)), "{finding:?}");
    }
    for (state, text) in [("28000", "no encryption"), ("08P01", "SSL required")] {
        let finding = check_result(&postgresql(), &[&pg_error(state, text)]);
        assert!(matches!(finding, Finding::Up(_)), "{finding:?}");
    }
    let other =
        check_result(&postgresql(), &[&pg_error("08P01", "pgbouncer cannot connect to server")]);
    assert!(matches!(other, Finding::Down(_)));
}

// Bit 0x08 of byte 14 after the version is `CLIENT_SSL`, and an `SSLRequest` has 36 bytes.
proptest! {
    #[test]
    fn mysql_tls_request_is_sent_only_if_offered(
        rest in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let greeting = mysql_packet(0, &[&b"\x0a8.4.1\0"[..], &rest].concat());
        let offered = rest.get(14).is_some_and(|flags| flags & 0x08 != 0);
        let Step::End { send, .. } = MysqlTlsUpgrade::default().read(&greeting) else { panic!("incomplete") };
        prop_assert_eq!(send.len(), if offered { 36 } else { 0 });
    }
}

#[test]
fn mysql_errors_mean_down_except_too_many_connections() {
    let blocked = "Host '10.0.0.1' is blocked because of many connection errors";
    let finding = check_result(&mysql(), &[&mysql_error(0, 1129, blocked)]);
    assert_eq!(finding, Finding::Down(format!("error 1129: {blocked}")));
    let full = check_result(&mysql(), &[&mysql_error(0, 1040, "#08004Too many connections")]);
    assert_eq!(full, Finding::Full("error 1040: Too many connections".into()));
    let greeting = mysql_packet(0, b"\x0a8.4.1\0");
    let denied = mysql_error(2, 1045, "#28000Access denied for user 'check'@'10.0.0.1'");
    let finding = check_result(&mysql(), &[&greeting, &denied]);
    assert!(
        matches!(finding, Finding::Down(text) if text.starts_with("error 1045: Access denied"))
    );
    // A Galera node that has lost its cluster still accepts logins.
    let not_ready =
        mysql_error(1, 1047, "#08S01WSREP has not yet prepared node for application use");
    let finding = check_result(&mysql(), &[&greeting, &mysql_packet(2, &[0; 7]), &not_ready]);
    assert!(matches!(finding, Finding::Down(text) if text.starts_with("error 1047: WSREP")));
    let auth_more_data = mysql_packet(2, &[1, 4]);
    let finding = check_result(&mysql(), &[&greeting, &auth_more_data]);
    assert!(matches!(finding, Finding::Down(text) if text.contains("without a password")));
    assert!(matches!(check_result(&mysql(), &[b"HTTP/1.1 400 Bad\r\n"]), Finding::Down(_)));
}

#[test]
fn postgresql_check_sends_startup_and_terminate() {
    let ready = [
        pg_message(b'R', &[0; 4]),
        pg_message(b'S', b"server_version\x0017.2\0"),
        pg_message(b'K', &[0; 8]),
        pg_message(b'Z', b"I"),
    ]
    .concat();
    let (sent, finding) = run_dialogue(&postgresql(), &[&ready]);
    let startup =
        b"\0\0\0\x3e\0\x03\0\0user\0postgres\0database\0app\0application_name\0tidegate\0\0";
    assert_eq!(sent, [&startup[..], b"X\0\0\0\x04"]);
    assert_eq!(startup.len(), 0x3e);
    assert_eq!(finding, Some(Finding::Up("ready for queries".into())));
    // After a password request, nothing more is sent.
    let (sent, finding) =
        run_dialogue(&postgresql(), &[&pg_message(b'R', b"\0\0\0\x0aSCRAM-SHA-256\0\0")]);
    assert_eq!((sent.len(), finding), (1, Some(Finding::Up("password requested".into()))));
}

#[test]
fn postgresql_errors_are_classified_by_sqlstate() {
    let error = |state, text| check_result(&postgresql(), &[&pg_error(state, text)]);
    let starting = "the database system is starting up";
    assert_eq!(error("57P03", starting), Finding::Down(format!("{starting} (57P03)")));
    let full = "sorry, too many clients already";
    assert_eq!(error("53300", full), Finding::Full(full.into()));
    for (state, text) in [
        ("28000", "role \"postgres\" does not exist"),
        ("28P01", "password authentication failed"),
        ("3D000", "database \"app\" does not exist"),
    ] {
        assert_eq!(error(state, text), Finding::Up(format!("accepting connections: {text}")));
    }
    let finding =
        check_result(&postgresql(), &[b"Ecould not fork new process for connection: memory\n\0"]);
    assert!(matches!(finding, Finding::Down(text) if text.starts_with("could not fork")));
}

#[test]
fn server_messages_are_sanitized_and_truncated() {
    let finding = check_result(&redis(None), &[b"-ERR \x1b[2J\xff\tx\r\n"]);
    assert_eq!(finding, Finding::Down("ERR  [2J\u{fffd} x".into()));
    assert!(shown(&[b'a'; 100_000]).len() <= MAX_MESSAGE_CHARS);
}

proptest! {
    /// For any input and any split, parsers do not panic, consume no more than they were given, and
    /// reach the same result.
    #[test]
    fn arbitrary_input_gives_same_result_for_any_split(
        prefix_index in 0..6_usize,
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        split_point in 0..300_usize,
    ) {
        let prefixes = [
            Vec::new(),
            mysql_packet(0, b"\x0a8.4.1\0"),
            pg_message(b'R', &[0; 4]),
            b"E\0\0\0".to_vec(),
            b"+OK\r\n".to_vec(),
            b"\x07\0\0\0\xff".to_vec(),
        ];
        let input = [&prefixes[prefix_index][..], &bytes].concat();
        let kinds = [exchange_check("a", "\r\n\r\n"), mysql(), postgresql(), redis(None), redis(Some("x"))];
        for kind in kinds {
            let run = |pieces: &[&[u8]]| {
                let (mut dialogue, mut received) = (dialogue(&kind).unwrap(), Vec::new());
                for piece in pieces {
                    received.extend_from_slice(piece);
                    loop {
                        match dialogue.read(&received) {
                            Step::Continue { used, send } => {
                                assert!(used <= received.len());
                                received.drain(..used);
                                if used == 0 && send.is_empty() || received.is_empty() {
                                    break;
                                }
                            }
                            Step::End { finding, .. } => return Some(finding),
                        }
                    }
                }
                None
            };
            let (head, tail) = input.split_at(split_point.min(input.len()));
            prop_assert_eq!(run(&[&input]), run(&[head, tail]), "{:?}", kind);
        }
    }
}
