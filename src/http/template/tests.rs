use proptest::prelude::*;

use super::*;

const VALUES: Values<'_> = Values {
    scheme: "http",
    host: "example.com:8080",
    path: "/a/b",
    query: Some("x=1"),
    client: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)),
    identity: "Jane Doe",
    request_id: "r-1",
};

fn written(template: Template, values: &Values<'_>) -> String {
    let mut out = Vec::new();
    template.write(&mut out, values);
    String::from_utf8(out).unwrap()
}

#[track_caller]
fn writes(text: &str, values: &Values<'_>, result: &str) {
    assert_eq!(written(Template::parse(text).unwrap(), values), result, "{text}");
}

#[track_caller]
fn redirects(text: &str, values: &Values<'_>, result: &str) {
    assert_eq!(written(Template::parse_redirect(text).unwrap(), values), result, "{text}");
}

#[test]
fn words_stand_for_values_and_double_braces_for_braces() {
    writes(
        "{scheme} {path} {client} {identity} {request_id}",
        &VALUES,
        "http /a/b 192.0.2.1 Jane Doe r-1",
    );
    writes("{{host}} }}{{", &VALUES, "{host} }{");
    writes("{{{path}}}", &VALUES, "{/a/b}");
    writes("", &VALUES, "");
}

#[test]
fn signs_that_a_client_should_have_encoded_are_encoded_wherever_they_go() {
    let raw = Values { path: "/\"<>^`{|}", query: Some("\"<>\\^`{|}"), ..VALUES };
    let (path, query) = ("/%22%3C%3E%5E%60%7B%7C%7D", "?%22%3C%3E%5C%5E%60%7B%7C%7D");
    redirects("https://a{path}{query}", &raw, &format!("https://a{path}{query}"));
    writes("{path}{query}", &raw, &format!("{path}{query}"));
}

#[test]
fn a_query_brings_its_own_mark() {
    redirects("/n{query}", &VALUES, "/n?x=1");
    redirects("/n{query}", &Values { query: None, ..VALUES }, "/n");
    redirects("/n{query}", &Values { query: Some(""), ..VALUES }, "/n?");
    redirects("/n?{query}", &VALUES, "/n?x=1");
    redirects("/n?old=1{query}", &VALUES, "/n?old=1&x=1");
    redirects("/n?old=1{query}", &Values { query: Some(""), ..VALUES }, "/n?old=1");
    redirects("/n?old=1{query}", &Values { query: None, ..VALUES }, "/n?old=1");
}

#[test]
fn a_port_stays_with_its_scheme() {
    redirects("https://{host}{path}{query}", &VALUES, "https://example.com/a/b?x=1");
    redirects("HTTPS://{host}/", &VALUES, "HTTPS://example.com/");
    redirects("https://www.{host}/", &VALUES, "https://www.example.com/");
    redirects("http://{host}/n", &VALUES, "http://example.com:8080/n");
    redirects("{scheme}://{host}/n", &VALUES, "http://example.com:8080/n");
    redirects("//{host}/n", &VALUES, "//example.com:8080/n");
    redirects("https://{host}:8443/", &VALUES, "https://example.com:8443/");
    writes("{host}", &VALUES, "example.com:8080");
    let tls = Values { scheme: "https", host: "[::1]:8443", ..VALUES };
    redirects("https://{host}{path}", &tls, "https://[::1]:8443/a/b");
    redirects("http://{host}{path}", &tls, "http://[::1]/a/b");
    redirects("https://{host}", &Values { host: "[::1]", ..VALUES }, "https://[::1]");
}

#[test]
fn a_redirect_is_a_uri_whatever_the_client_sent() {
    let odd = Values {
        path: "/é\"<a> %2f%zz\\|",
        query: Some("q='100%' \"é\"#[x]"),
        identity: "Jané/../?",
        ..VALUES
    };
    redirects(
        "https://{host}{path}{query}",
        &odd,
        "https://example.com/%C3%A9%22%3Ca%3E%20%2f%25zz%5C%7C?q='100%25'%20%22%C3%A9%22%23%5Bx%5D",
    );
    redirects("/u/{identity}", &odd, "/u/Jan%C3%A9%2F..%2F%3F");
    redirects("/café {{x}}#top", &odd, "/caf%C3%A9%20%7Bx%7D#top");
    let host = Values { host: "a@evil.example/x?", ..VALUES };
    redirects("https://{host}/", &host, "https://a%40evil.example%2Fx%3F/");
}

#[test]
fn a_path_of_the_client_never_becomes_a_host() {
    for path in ["//evil.example/x", "///evil.example/x", "/evil.example/x"] {
        let values = Values { path, ..VALUES };
        redirects("{path}", &values, "/evil.example/x");
        redirects("/{path}", &values, "/evil.example/x");
        redirects("https://{host}{path}", &values, &format!("https://example.com{path}"));
        redirects("/new{path}", &values, &format!("/new{path}"));
        writes("{path}", &values, path);
    }
    let values = Values { path: "//evil.example", identity: "", query: None, ..VALUES };
    redirects("/{query}{path}", &values, "/evil.example");
    redirects("/{identity}/x", &values, "/x");
    redirects("{path}", &Values { path: "/\\evil.example", ..VALUES }, "/%5Cevil.example");
    redirects("https://{host}{path}", &Values { path: "*", ..VALUES }, "https://example.com/");
}

#[test]
fn a_redirect_must_lead_to_a_host_that_the_text_names() {
    let fault = |text| Template::parse_redirect(text).unwrap_err();
    for text in [
        "",
        "example.com/x",
        "example.com:8080/x",
        "{host}{path}",
        "https://",
        "https:///x",
        "x",
        "//",
        "{query}",
    ] {
        assert_eq!(fault(text), TemplateFault::NoUrl, "{text}");
    }
    for text in ["https://{path}", "//{path}", "{scheme}://{path}"] {
        assert_eq!(fault(text), TemplateFault::NoHost("path"), "{text}");
    }
    assert_eq!(fault("https://{identity}.example/"), TemplateFault::NoHost("identity"));
    for text in
        ["app://open{path}", "{scheme}://{host}", "/", "{path}{query}", "//cdn.example{path}"]
    {
        assert!(Template::parse_redirect(text).is_ok(), "{text}");
    }
}

#[test]
fn an_unknown_word_is_named_with_the_one_that_was_meant() {
    let why = |text| Template::parse(text).unwrap_err().to_string();
    assert_eq!(why("x{hots}"), "`{hots}` is unknown: write `{host}`");
    assert_eq!(why("{Request-ID}"), "`{Request-ID}` is unknown: write `{request_id}`");
    assert_eq!(why("{request_uri}"), "`{request_uri}` is unknown: write `{path}{query}`");
    assert_eq!(why("{remote_addr}"), "`{remote_addr}` is unknown: write `{client}`");
    assert!(why("{colour}").ends_with("`{client}`, `{identity}`, `{request_id}`"));
    assert!(why("{}").contains("use one of"));
}

#[test]
fn a_lone_brace_and_a_control_character_are_faults() {
    for text in ["{", "}", "a}", "{host", "{{host}", "{host}}"] {
        assert_eq!(Template::parse(text), Err(TemplateFault::Brace), "{text}");
    }
    assert_eq!(Template::parse("a\nb"), Err(TemplateFault::Control));
}

#[test]
fn names_stay_apart_when_control_characters_are_written() {
    let values = Values { identity: "ad\0min\r\nX: é", ..VALUES };
    writes("{identity}", &values, "ad%00min%0D%0AX: é");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn no_value_brings_what_the_place_cannot_have(
        [host, path, identity] in any::<[String; 3]>(),
        query in any::<Option<String>>(),
    ) {
        let (host, path, identity) = (host.as_str(), path.as_str(), identity.as_str());
        let values = Values { host, path, query: query.as_deref(), identity, ..VALUES };
        let text = "{path}{query}{host}{identity}{request_id}";
        let header = written(Template::parse(text).unwrap(), &values);
        prop_assert!(!header.bytes().any(|byte| byte.is_ascii_control()));
        let uri = written(Template::parse_redirect(text).unwrap(), &values);
        let allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte);
        prop_assert!(uri.bytes().all(allowed));
        prop_assert!(uri.starts_with('/') && !uri.starts_with("//"));
    }

    #[test]
    fn nothing_makes_it_panic(text in any::<String>(), braces in "[{}a:/?é]{0,9}") {
        let _ = (Template::parse_redirect(&text), Template::parse_redirect(&braces));
    }
}
