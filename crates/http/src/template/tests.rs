use proptest::prelude::*;

use super::*;

const VALUES: Values<'_> = Values {
    scheme: "http",
    host: "example.com:8080",
    path: "/a/b",
    query: Some("x=1"),
    client: IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1)),
    geoip: tidegate_base::networks::geoip::GeoIp::NONE,
    identity: "Jane Doe",
    request_id: "r-1",
    captures: None,
};

fn render(template: Template, values: &Values<'_>) -> String {
    let mut out = Vec::new();
    template.write(&mut out, values);
    String::from_utf8(out).unwrap()
}

#[track_caller]
fn assert_header(text: &str, values: &Values<'_>, expected: &str) {
    assert_eq!(render(Template::parse(text).unwrap(), values), expected, "{text}");
}

#[track_caller]
fn assert_redirect(text: &str, values: &Values<'_>, expected: &str) {
    assert_eq!(render(Template::parse_redirect(text).unwrap(), values), expected, "{text}");
}

#[test]
fn expands_placeholders_and_escaped_braces() {
    assert_header(
        "{scheme} {path} {client} {identity} {request_id}",
        &VALUES,
        "http /a/b 192.0.2.1 Jane Doe r-1",
    );
    assert_header("{{host}} }}{{", &VALUES, "{host} }{");
    assert_header("{{{path}}}", &VALUES, "{/a/b}");
    assert_header("", &VALUES, "");
}

#[test]
fn only_a_template_without_placeholders_is_constant() {
    for (text, is_constant) in [("//a; {{b}}", true), ("a{host}", false), ("{path}", false)] {
        let template = Template::parse(text).unwrap();
        let expected = is_constant.then(|| render(template.clone(), &VALUES));
        assert_eq!(template.as_constant(), expected.as_deref(), "{text}");
    }
}

#[test]
fn encodes_unsafe_path_and_query_characters() {
    let raw = Values { path: "/\"<>^`{|}", query: Some("\"<>\\^`{|}"), ..VALUES };
    let (path, query) = ("/%22%3C%3E%5E%60%7B%7C%7D", "?%22%3C%3E%5C%5E%60%7B%7C%7D");
    assert_redirect("https://a{path}{query}", &raw, &format!("https://a{path}{query}"));
    assert_header("{path}{query}", &raw, &format!("{path}{query}"));
}

#[test]
fn uri_placeholder_keeps_its_question_mark_within_a_query() {
    assert_redirect("/login?next={uri}", &VALUES, "/login?next=/a/b?x=1");
    assert_redirect("/login?next={uri}", &Values { query: None, ..VALUES }, "/login?next=/a/b");
    assert_redirect("{uri}", &Values { path: "//evil.example", ..VALUES }, "/evil.example?x=1");
    assert_eq!(Template::parse_redirect("https://{uri}"), Err(TemplateError::UnsafeHost("uri")));
}

#[test]
fn query_placeholder_adds_its_separator() {
    assert_redirect("/n{query}", &VALUES, "/n?x=1");
    assert_redirect("/n{query}", &Values { query: None, ..VALUES }, "/n");
    assert_redirect("/n{query}", &Values { query: Some(""), ..VALUES }, "/n?");
    assert_redirect("/n?{query}", &VALUES, "/n?x=1");
    assert_redirect("/n?old=1{query}", &VALUES, "/n?old=1&x=1");
    assert_redirect("/n?old=1{query}", &Values { query: Some(""), ..VALUES }, "/n?old=1");
    assert_redirect("/n?old=1{query}", &Values { query: None, ..VALUES }, "/n?old=1");
}

#[test]
fn host_keeps_port_only_for_same_scheme() {
    assert_redirect("https://{host}{path}{query}", &VALUES, "https://example.com/a/b?x=1");
    assert_redirect("HTTPS://{host}/", &VALUES, "HTTPS://example.com/");
    assert_redirect("https://www.{host}/", &VALUES, "https://www.example.com/");
    assert_redirect("http://{host}/n", &VALUES, "http://example.com:8080/n");
    assert_redirect("{scheme}://{host}/n", &VALUES, "http://example.com:8080/n");
    assert_redirect("//{host}/n", &VALUES, "//example.com:8080/n");
    assert_redirect("https://{host}:8443/", &VALUES, "https://example.com:8443/");
    assert_header("{host}", &VALUES, "example.com:8080");
    let tls = Values { scheme: "https", host: "[::1]:8443", ..VALUES };
    assert_redirect("https://{host}{path}", &tls, "https://[::1]:8443/a/b");
    assert_redirect("http://{host}{path}", &tls, "http://[::1]/a/b");
    assert_redirect("https://{host}", &Values { host: "[::1]", ..VALUES }, "https://[::1]");
}

#[test]
fn redirect_is_valid_uri_for_any_input() {
    let odd = Values {
        path: "/é\"<a> %2f%zz\\|",
        query: Some("q='100%' \"é\"#[x]"),
        identity: "Jané/../?",
        ..VALUES
    };
    assert_redirect(
        "https://{host}{path}{query}",
        &odd,
        "https://example.com/%C3%A9%22%3Ca%3E%20%2f%25zz%5C%7C?q='100%25'%20%22%C3%A9%22%23%5Bx%5D",
    );
    assert_redirect("/u/{identity}", &odd, "/u/Jan%C3%A9%2F..%2F%3F");
    assert_redirect("/café {{x}}#top", &odd, "/caf%C3%A9%20%7Bx%7D#top");
    let host = Values { host: "a@evil.example/x?", ..VALUES };
    assert_redirect("https://{host}/", &host, "https://a%40evil.example%2Fx%3F/");
}

#[test]
fn client_path_cannot_cause_open_redirect() {
    for path in ["//evil.example/x", "///evil.example/x", "/evil.example/x"] {
        let values = Values { path, ..VALUES };
        assert_redirect("{path}", &values, "/evil.example/x");
        assert_redirect("/{path}", &values, "/evil.example/x");
        assert_redirect("https://{host}{path}", &values, &format!("https://example.com{path}"));
        assert_redirect("/new{path}", &values, &format!("/new{path}"));
        assert_header("{path}", &values, path);
    }
    let values = Values { path: "//evil.example", identity: "", query: None, ..VALUES };
    assert_redirect("/{query}{path}", &values, "/evil.example");
    assert_redirect("/{identity}/x", &values, "/x");
    assert_redirect("{path}", &Values { path: "/\\evil.example", ..VALUES }, "/%5Cevil.example");
    assert_redirect(
        "https://{host}{path}",
        &Values { path: "*", ..VALUES },
        "https://example.com/",
    );
}

#[test]
fn rejects_redirect_without_safe_host_or_path() {
    let parse_error = |text| Template::parse_redirect(text).unwrap_err();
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
        assert_eq!(parse_error(text), TemplateError::NotAUrl, "{text}");
    }
    for text in ["https://{path}", "//{path}", "{scheme}://{path}"] {
        assert_eq!(parse_error(text), TemplateError::UnsafeHost("path"), "{text}");
    }
    assert_eq!(parse_error("https://{identity}.example/"), TemplateError::UnsafeHost("identity"));
    for text in
        ["app://open{path}", "{scheme}://{host}", "/", "{path}{query}", "//cdn.example{path}"]
    {
        assert!(Template::parse_redirect(text).is_ok(), "{text}");
    }
}

#[test]
fn unknown_placeholder_error_suggests_replacement() {
    let error_text = |text| Template::parse(text).unwrap_err().to_string();
    assert_eq!(error_text("x{hots}"), "`{hots}` is unknown: write `{host}`");
    assert_eq!(error_text("{Request-ID}"), "`{Request-ID}` is unknown: write `{request_id}`");
    assert_eq!(error_text("{request_uri}"), "`{request_uri}` is unknown: write `{uri}`");
    assert_eq!(error_text("{remote_addr}"), "`{remote_addr}` is unknown: write `{client}`");
    assert!(error_text("{weather}").ends_with("`{client}`, `{identity}`, `{request_id}`"));
    assert!(error_text("{}").contains("use one of"));
}

#[test]
fn rejects_unmatched_braces_and_control_characters() {
    for text in ["{", "}", "a}", "{host", "{{host}", "{host}}"] {
        assert_eq!(Template::parse(text), Err(TemplateError::UnmatchedBrace), "{text}");
    }
    assert_eq!(Template::parse("a\nb"), Err(TemplateError::ControlCharacter));
}

#[test]
fn percent_encodes_control_characters_in_values() {
    let values = Values { identity: "ad\0min\r\nX: é", ..VALUES };
    assert_header("{identity}", &values, "ad%00min%0D%0AX: é");
}

#[test]
fn captures_cannot_add_headers_attributes_or_parameters() {
    let pattern = crate::route::PathPattern::regex("^/a(.*)").unwrap();
    let patterns = crate::route::PathPattern::capture_patterns([&pattern]).unwrap();
    let captures = patterns.capture("/a/b.example%0D%0A;c=1,d&e@f").unwrap();
    let values = Values { captures: Some(&captures), ..VALUES };
    assert_header("id={1}{2}", &values, "id=/b.example%0D%0A%3Bc=1%2Cd&e@f");
    assert_header("/{1}", &values, "/b.example%0D%0A%3Bc=1%2Cd&e@f");
    assert_header("/{2}/{1}", &values, "/b.example%0D%0A%3Bc=1%2Cd&e@f");
    assert_redirect("https://site/{1}", &values, "https://site/b.example%0D%0A;c=1,d&e@f");
    assert_redirect("/?to={1}", &values, "/?to=/b.example%0D%0A%3Bc%3D1,d%26e@f");
    let host = Template::parse("{1}.internal").unwrap().for_host();
    assert_eq!(render(host, &values), "%2Fb.example%0D%0A%3Bc%3D1%2Cd%26e%40f.internal");
}

#[test]
fn rejects_captures_in_the_host_of_a_url() {
    for text in [
        "https://{1}",
        "https://site{1}",
        "https://{1}.site/",
        "//{host}:{1}/",
        "{scheme}://site{query}{1}",
        "</a>; rel=a, <https://site{1}>",
    ] {
        assert_eq!(Template::parse(text), Err(TemplateError::CaptureInHost(1)), "{text}");
    }
    for text in ["https://site/{1}", "https://site?{1}", "https://site{path}{1}", "/{1}"] {
        assert!(Template::parse_redirect(text).is_ok(), "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn output_never_contains_disallowed_characters(
        [host, path, identity] in any::<[String; 3]>(),
        query in any::<Option<String>>(),
    ) {
        let (host, path, identity) = (host.as_str(), path.as_str(), identity.as_str());
        let values = Values { host, path, query: query.as_deref(), identity, ..VALUES };
        let text = "{path}{query}{host}{identity}{request_id}";
        let header = render(Template::parse(text).unwrap(), &values);
        prop_assert!(!header.bytes().any(|byte| byte.is_ascii_control()));
        let uri = render(Template::parse_redirect(text).unwrap(), &values);
        let allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte);
        prop_assert!(uri.bytes().all(allowed));
        prop_assert!(uri.starts_with('/') && !uri.starts_with("//"));
    }

    #[test]
    fn arbitrary_input_does_not_panic(text in any::<String>(), braces in "[{}a:/?é]{0,9}") {
        let _ = (Template::parse_redirect(&text), Template::parse_redirect(&braces));
    }
}
