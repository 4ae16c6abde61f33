use proptest::prelude::*;

use super::*;
use crate::health::plan::Password;

/// Feeds `answers` one byte at a time. Returns everything that was sent, and the result.
fn converse(kind: &CheckKind, answers: &[&[u8]]) -> (Vec<Vec<u8>>, Option<Finding>) {
    let mut dialogue = dialogue(kind).unwrap();
    let mut sent: Vec<Vec<u8>> = Some(dialogue.opening()).into_iter().collect();
    let mut received = Vec::new();
    for byte in answers.concat() {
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

fn found(kind: &CheckKind, answers: &[&[u8]]) -> Finding {
    converse(kind, answers).1.expect("it came to an end")
}

fn text(send: &str, expect: &str) -> CheckKind {
    CheckKind::Exchange { send: send.into(), expect: expect.into() }
}

fn mysql() -> CheckKind {
    CheckKind::Mysql { user: "check".into() }
}

fn postgresql() -> CheckKind {
    CheckKind::Postgresql { user: "postgres".into(), database: "app".into() }
}

fn redis(password: Option<&str>) -> CheckKind {
    CheckKind::Redis { user: None, password: password.map(Password::new) }
}

fn mysql_packet(number: u8, content: &[u8]) -> Vec<u8> {
    [&[content.len() as u8, 0, 0, number], content].concat()
}

fn mysql_error(number: u8, code: u16, text: &str) -> Vec<u8> {
    mysql_packet(number, &[&[0xff], &code.to_le_bytes()[..], text.as_bytes()].concat())
}

fn pg(kind: u8, content: &[u8]) -> Vec<u8> {
    [&[kind], &(content.len() as u32 + 4).to_be_bytes()[..], content].concat()
}

fn pg_error(state: &str, text: &str) -> Vec<u8> {
    pg(b'E', format!("SFATAL\0VFATAL\0C{state}\0M{text}\0\0").as_bytes())
}

#[test]
fn an_expected_text_may_come_in_pieces_and_behind_others() {
    let kind = text("INFO\r\n", "role:master");
    let (sent, finding) = converse(&kind, &[b"$99\r\nrole:rolerole:mas", b"ter\r\n"]);
    assert_eq!(sent, [b"INFO\r\n"]);
    assert_eq!(finding, Some(Finding::Up("response matches".into())));
    assert_eq!(converse(&kind, &[b"role:slave\r\nrole:maste"]).1, None);
}

#[test]
fn redis_is_pinged_and_told_to_end() {
    let (sent, finding) = converse(&redis(None), &[b"+PONG\r\n"]);
    assert_eq!(sent, [&b"*1\r\n$4\r\nPING\r\n"[..], b"*1\r\n$4\r\nQUIT\r\n"]);
    assert_eq!(finding, Some(Finding::Up("PONG".into())));
    let (sent, finding) = converse(&redis(Some("s e")), &[b"+OK\r\n", b"+PONG\r\n"]);
    assert_eq!(sent[0], b"*2\r\n$4\r\nAUTH\r\n$3\r\ns e\r\n");
    assert_eq!((sent.len(), finding), (3, Some(Finding::Up("PONG".into()))));
}

#[test]
fn what_keeps_redis_from_serving_is_said() {
    let down = |password, answer: &[u8]| match found(&redis(password), &[answer]) {
        Finding::Down(text) => text,
        other => panic!("{other:?}"),
    };
    let loading = b"-LOADING Redis is loading the dataset in memory\r\n";
    assert_eq!(down(None, loading), "LOADING Redis is loading the dataset in memory");
    assert!(down(None, b"-NOAUTH Authentication required.\r\n").contains("set `password`"));
    assert!(down(Some("a"), b"-WRONGPASS invalid\r\n").starts_with("WRONGPASS"));
    assert!(down(None, &[b'x'; 5000]).contains("not a Redis response"));
    let full = found(&redis(None), &[b"-ERR max number of clients reached\r\n"]);
    assert!(matches!(full, Finding::Full(_)));
    // The server has no password, for example during a configuration change.
    let unset =
        b"-ERR AUTH <password> called without any password configured for the default user.\r\n";
    assert_eq!(found(&redis(Some("a")), &[unset, b"+PONG\r\n"]), Finding::Up("PONG".into()));
}

#[test]
fn mysql_gets_a_login_and_an_end_in_order() {
    let greeting = mysql_packet(0, b"\x0a8.4.1\0\x01\0\0\0abcdefgh\0");
    let ok = mysql_packet(2, &[0, 0, 0, 2, 0, 0, 0]);
    let done = mysql_packet(1, &[0, 0, 0, 2, 0, 0, 0]);
    let (sent, finding) = converse(&mysql(), &[&greeting, &ok, &done]);
    assert_eq!(finding, Some(Finding::Up("logged in, 8.4.1".into())));
    assert_eq!(sent[0], b"", "the server begins");
    let login = &sent[1];
    assert_eq!((login[0] as usize, login[3]), (login.len() - 4, 1), "its length and number");
    assert!(login[36..].starts_with(b"check\0\0"), "the user, and no password");
    assert_eq!(sent[2..], [b"\x05\0\0\0\x03DO 1".to_vec(), vec![1, 0, 0, 0, 1]]);

    let switch = mysql_packet(2, b"\xfecaching_sha2_password\0nonce");
    let (sent, finding) = converse(&mysql(), &[&greeting, &switch, &mysql_packet(4, &[0]), &done]);
    assert_eq!(sent[2], [0, 0, 0, 3], "an empty answer, with the next number");
    assert!(matches!(finding, Some(Finding::Up(_))));
}

#[test]
fn a_server_that_requires_tls_is_up() {
    let greeting = mysql_packet(0, b"\x0a8.4.1\0");
    for (code, text) in [(3159, "#HY000insecure transport"), (9002, "SSL connection is required.")]
    {
        let finding = found(&mysql(), &[&greeting, &mysql_error(2, code, text)]);
        assert!(matches!(finding, Finding::Up(_)), "{finding:?}");
    }
    for (state, text) in [("28000", "no encryption"), ("08P01", "SSL required")] {
        let finding = found(&postgresql(), &[&pg_error(state, text)]);
        assert!(matches!(finding, Finding::Up(_)), "{finding:?}");
    }
    let other = found(&postgresql(), &[&pg_error("08P01", "pgbouncer cannot connect to server")]);
    assert!(matches!(other, Finding::Down(_)));
}

proptest! {
    #[test]
    fn a_tls_request_is_sent_only_if_the_mysql_greeting_offers_it(
        rest in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let greeting = mysql_packet(0, &[&b"\x0a8.4.1\0"[..], &rest].concat());
        let offered = rest.get(14).is_some_and(|flags| flags & 0x08 != 0);
        let Step::End { send, .. } = MysqlTlsRequest.read(&greeting) else { panic!("incomplete") };
        prop_assert_eq!(send.len(), if offered { 36 } else { 0 });
    }
}

#[test]
fn the_errors_of_mysql_mean_down_except_for_too_many_connections() {
    let blocked = "Host '10.0.0.1' is blocked because of many connection errors";
    let down = found(&mysql(), &[&mysql_error(0, 1129, blocked)]);
    assert_eq!(down, Finding::Down(format!("error 1129: {blocked}")));
    let full = found(&mysql(), &[&mysql_error(0, 1040, "#08004Too many connections")]);
    assert_eq!(full, Finding::Full("error 1040: Too many connections".into()));
    let greeting = mysql_packet(0, b"\x0a8.4.1\0");
    let denied = mysql_error(2, 1045, "#28000Access denied for user 'check'@'10.0.0.1'");
    let down = found(&mysql(), &[&greeting, &denied]);
    assert!(matches!(down, Finding::Down(text) if text.starts_with("error 1045: Access denied")));
    // A Galera node that has lost its cluster still accepts logins.
    let apart = mysql_error(1, 1047, "#08S01WSREP has not yet prepared node for application use");
    let down = found(&mysql(), &[&greeting, &mysql_packet(2, &[0; 7]), &apart]);
    assert!(matches!(down, Finding::Down(text) if text.starts_with("error 1047: WSREP")));
    let wants_more = mysql_packet(2, &[1, 4]);
    let down = found(&mysql(), &[&greeting, &wants_more]);
    assert!(matches!(down, Finding::Down(text) if text.contains("without a password")));
    assert!(matches!(found(&mysql(), &[b"HTTP/1.1 400 Bad\r\n"]), Finding::Down(_)));
}

#[test]
fn postgresql_is_asked_in_and_told_to_end() {
    let ready = [
        pg(b'R', &[0; 4]),
        pg(b'S', b"server_version\x0017.2\0"),
        pg(b'K', &[0; 8]),
        pg(b'Z', b"I"),
    ]
    .concat();
    let (sent, finding) = converse(&postgresql(), &[&ready]);
    let startup =
        b"\0\0\0\x3e\0\x03\0\0user\0postgres\0database\0app\0application_name\0tidegate\0\0";
    assert_eq!(sent, [&startup[..], b"X\0\0\0\x04"]);
    assert_eq!(startup.len(), 0x3e);
    assert_eq!(finding, Some(Finding::Up("ready for queries".into())));
    // After a password request, nothing more is sent.
    let (sent, finding) = converse(&postgresql(), &[&pg(b'R', b"\0\0\0\x0aSCRAM-SHA-256\0\0")]);
    assert_eq!((sent.len(), finding), (1, Some(Finding::Up("password requested".into()))));
}

#[test]
fn the_errors_of_postgresql_mean_what_they_say_of_others() {
    let error = |state, text| found(&postgresql(), &[&pg_error(state, text)]);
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
    let text = found(&postgresql(), &[b"Ecould not fork new process for connection: memory\n\0"]);
    assert!(matches!(text, Finding::Down(text) if text.starts_with("could not fork")));
}

#[test]
fn a_servers_words_harm_no_terminal() {
    let down = found(&redis(None), &[b"-ERR \x1b[2J\xff\tx\r\n"]);
    assert_eq!(down, Finding::Down("ERR  [2J\u{fffd} x".into()));
    assert!(shown(&[b'a'; 100_000]).len() <= MOST_SHOWN);
}

proptest! {
    /// For any input and any split, parsers do not panic, consume no more than they were given, and
    /// reach the same result.
    #[test]
    fn any_bytes_are_read_safely_and_alike_in_pieces(
        begins in 0..6_usize,
        bytes in prop::collection::vec(any::<u8>(), 0..300),
        cut in 0..300_usize,
    ) {
        let begun = [
            Vec::new(),
            mysql_packet(0, b"\x0a8.4.1\0"),
            pg(b'R', &[0; 4]),
            b"E\0\0\0".to_vec(),
            b"+OK\r\n".to_vec(),
            b"\x07\0\0\0\xff".to_vec(),
        ];
        let all = [&begun[begins][..], &bytes].concat();
        let kinds = [text("a", "\r\n\r\n"), mysql(), postgresql(), redis(None), redis(Some("x"))];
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
            let (one, other) = all.split_at(cut.min(all.len()));
            prop_assert_eq!(run(&[&all]), run(&[one, other]), "{:?}", kind);
        }
    }
}
