use std::slice;

use proptest::prelude::*;

use super::super::message::{Field, Framing, Version};
use super::super::path::normalize;
use super::*;

mod reference;

/// Parses a short `match`: an optional host, then `=/exact`, `~regex` or a prefix.
fn plan(text: &str) -> MatchPlan {
    let at = text.find(['=', '~', '/']).unwrap();
    let host = (at > 0).then(|| HostPattern::parse(&text[..at]).unwrap());
    let path = match text[at..].split_at(1) {
        ("=", path) => PathPattern::exact(path),
        ("~", regex) => PathPattern::regex(regex),
        _ => PathPattern::prefix(&text[at..]),
    };
    MatchPlan { host, path: path.unwrap(), ..MatchPlan::default() }
}

impl MatchPlan {
    fn by(mut self, word: &str) -> Self {
        self.methods.push(method(word).unwrap());
        self
    }

    fn with(mut self, name: &str, value: &str) -> Self {
        let (name, value) = header(name, value).unwrap();
        self.headers.push((name, vec![value]));
        self
    }

    /// Adds an alternative value to the last header.
    fn or(mut self, value: &str) -> Self {
        self.headers.last_mut().unwrap().1.push(value.to_owned());
        self
    }
}

fn head<'b>(method: &'b str, host: &'b str, fields: &'b [Field<'b>]) -> RequestHead<'b> {
    RequestHead {
        method,
        path: "/",
        query: None,
        host,
        version: Version::Http11,
        fields,
        body: Framing::None,
        keep_alive: true,
        expects_continue: false,
        upgrade: None,
        is_grpc: false,
        length: 0,
    }
}

fn router(plans: &[MatchPlan]) -> Router {
    Router::new(plans.to_vec()).unwrap()
}

/// Asserts which route, in short form, a GET request selects.
#[track_caller]
fn leads(routes: &[&str], host: &str, path: &str, route: Option<&str>) {
    let plans: Vec<_> = routes.iter().map(|text| plan(text)).collect();
    let found = router(&plans).find(&head("GET", host, &[]), &normalize(path).unwrap());
    assert_eq!(found.map(|index| routes[index]), route, "{host}{path}");
}

#[test]
fn a_prefix_takes_whole_segments() {
    for prefix in ["/api", "/api/", "/%61pi", "//api/."] {
        for path in ["/api", "/api/", "/api/v1", "//api//v1", "/x/../api"] {
            leads(&[prefix], "", path, Some(prefix));
        }
        for path in ["/apiary", "/ap", "/", "/API", "/x/api", "/api%2Fv1"] {
            leads(&[prefix], "", path, None);
        }
    }
    leads(&["/"], "", "/x", Some("/"));
    leads(&["/"], "", "*", Some("/"));
    leads(&["/a", "=/a"], "", "*", None);
}

#[test]
fn an_exact_path_takes_itself_alone() {
    leads(&["=/api"], "", "/%61pi", Some("=/api"));
    leads(&["=/api"], "", "/api/", None);
    leads(&["=/api/"], "", "/api/", Some("=/api/"));
    leads(&["=/api/"], "", "/api", None);
    leads(&["=/café"], "", "/caf%c3%a9", Some("=/café"));
}

#[test]
fn a_character_may_be_encoded_or_not() {
    leads(&["/@admin", "/"], "", "/%40admin/x", Some("/@admin"));
    leads(&["/%40admin", "/"], "", "/@admin/x", Some("/%40admin"));
    leads(&["~^/@", "/"], "", "/%40admin", Some("~^/@"));
    leads(&["/a b", "/"], "", "/a%20b", Some("/a b"));
    leads(&["/a/b", "/"], "", "/a%2Fb", Some("/"));
}

#[test]
fn an_expression_is_found_anywhere_unless_it_says_where() {
    leads(&["~v[0-9]+/"], "", "/api/v12/x", Some("~v[0-9]+/"));
    leads(&["~^/v[0-9]+/"], "", "/api/v12/x", None);
    leads(&["~^/\\w+$"], "", "/api", Some("~^/\\w+$"));
    leads(&["~(?i)^/API"], "", "/api", Some("~(?i)^/API"));
}

#[test]
fn the_most_specific_path_wins_whatever_the_order() {
    let mut routes = ["/", "/api", "/api/v1", "~^/api/v[0-9]$", "=/api/v1"];
    for _ in 0..routes.len() {
        routes.rotate_left(1);
        leads(&routes, "", "/api/v1", Some("=/api/v1"));
        leads(&routes, "", "/api/v2", Some("~^/api/v[0-9]$"));
        leads(&routes, "", "/api/v1/x", Some("/api/v1"));
        leads(&routes, "", "/api/v22/x/y/z", Some("/api"));
        leads(&routes, "", "/apis", Some("/"));
    }
    let routes = ["/", "/api/store", "~^/api/[1-9][0-9]*/(.*)"];
    leads(&routes, "", "/api/12/store/", Some(routes[2]));
    leads(&routes, "", "/api/store/12/", Some(routes[1]));
    leads(&routes, "", "/api/0/projects/", Some(routes[0]));
}

#[test]
fn expressions_keep_the_order_of_the_file_whatever_their_length() {
    leads(&["~^/a/b", "~^/a/.*/.*"], "", "/a/b/c", Some("~^/a/b"));
    leads(&["~^/a/.*/.*", "~^/a/b"], "", "/a/b/c", Some("~^/a/.*/.*"));
}

#[test]
fn case_port_and_the_dot_at_the_end_of_a_host_mean_nothing() {
    for host in ["example.com", "EXAMPLE.com", "example.com.", "example.com:8080", "Example.Com.:1"]
    {
        leads(&["Example.com/"], host, "/", Some("Example.com/"));
        leads(&["example.com./"], host, "/", Some("example.com./"));
    }
    for host in
        ["", "example.org", "www.example.com", "example.com..", "notexample.com", ".", ":80"]
    {
        leads(&["example.com/"], host, "/", None);
    }
    leads(
        &["xn--bcher-kva.example/"],
        "xn--bcher-kva.example",
        "/",
        Some("xn--bcher-kva.example/"),
    );
}

#[test]
fn a_port_in_a_route_must_be_that_of_the_request() {
    let routes = ["example.com/", "example.com:8080/", "example.com:443/"];
    leads(&routes, "example.com:8080", "/", Some(routes[1]));
    leads(&routes, "example.com:80", "/", Some(routes[0]));
    leads(&routes, "example.com", "/", Some(routes[2]));
    leads(&routes[1..2], "example.com", "/", None);
    leads(&routes[1..2], "example.com:99999", "/", None);
    leads(&routes[..1], "example.com:", "/", Some(routes[0]));
}

#[test]
fn an_ipv6_address_is_one_however_it_is_written() {
    for route in ["[2001:db8::1]/", "2001:DB8:0::1/", "[2001:db8::1]:80/"] {
        leads(&[route], "[2001:db8::1]", "/", Some(route));
        leads(&[route], "[2001:DB8:0:0::1]:80", "/", Some(route));
        leads(&[route], "[2001:db8::2]", "/", None);
    }
    leads(&["127.0.0.1/"], "127.0.0.1:8080", "/", Some("127.0.0.1/"));
}

#[test]
fn a_wildcard_takes_one_label_or_more_and_not_none() {
    let routes = ["*.example.com/"];
    for host in ["a.example.com", "a.b.Example.com:80", "x.y.z.example.com."] {
        leads(&routes, host, "/", Some(routes[0]));
    }
    for host in ["example.com", "badexample.com", "example.com.evil.example", "com"] {
        leads(&routes, host, "/", None);
    }
    let routes = ["*.b.a.example/", "*.a.example/"];
    leads(&routes, "c.a.example", "/", Some(routes[1]));
    leads(&routes, "b.a.example", "/", Some(routes[1]));
    leads(&routes, "c.b.a.example", "/", Some(routes[0]));
}

#[test]
fn the_most_specific_host_wins_before_any_path() {
    let mut routes = ["=/x", "*.com/x", "*.example.com/x", "a.example.com/"];
    for _ in 0..routes.len() {
        routes.rotate_left(1);
        leads(&routes, "a.example.com", "/x", Some("a.example.com/"));
        leads(&routes, "b.example.com", "/x", Some("*.example.com/x"));
        leads(&routes, "example.com", "/x", Some("*.com/x"));
        leads(&routes, "example.org", "/x", Some("=/x"));
    }
}

#[test]
fn routes_without_a_host_are_for_every_host_and_others_only_for_theirs() {
    let routes = ["a.example/api", "b.example/", "*.example/wild", "/healthz"];
    leads(&routes, "a.example", "/healthz", Some("/healthz"));
    leads(&routes, "a.example", "/wild", Some("*.example/wild"));
    leads(&routes, "a.example", "/x", None);
    leads(&routes, "b.example", "/healthz", Some("b.example/"));
}

#[test]
fn methods_and_headers_decide_between_routes_of_one_path() {
    let value = |value: &'static str| Field { name: "X-Canary", value: value.as_bytes() };
    let plans = [
        plan("/a"),
        plan("/a").with("x-canary", "1"),
        plan("/a").with("x-canary", " 1 ").with("X-Canary", "2"),
        plan("/a").by("get"),
        plan("/a"),
        MatchPlan::default().by("PUT").with("x-canary", "1"),
    ];
    let router = router(&plans);
    let find = |method, fields: &[Field<'_>]| router.find(&head(method, "", fields), "/a");
    assert_eq!(find("POST", &[]), Some(0));
    assert_eq!(find("POST", &[value("1")]), Some(1));
    assert_eq!(find("POST", &[value("3"), value("1")]), Some(1));
    assert_eq!(find("POST", &[value("2"), value("1")]), Some(2));
    assert_eq!(find("POST", &[value("1, 2")]), Some(0));
    assert_eq!(find("POST", &[value("11")]), Some(0));
    assert_eq!(find("GET", &[value("1")]), Some(3));
    assert_eq!(find("HEAD", &[]), Some(3));
    assert_eq!(find("get", &[]), Some(0));
}

#[test]
fn head_takes_the_route_of_get_unless_one_is_for_head() {
    let find = |plans: &[MatchPlan], method, path| router(plans).find(&head(method, "", &[]), path);
    let get = plan("/a/b").by("GET");
    assert_eq!(find(slice::from_ref(&get), "HEAD", "/a/b"), Some(0));
    assert_eq!(find(&[plan("/a"), get.clone()], "HEAD", "/a/b"), Some(1));
    assert_eq!(find(slice::from_ref(&get), "POST", "/a/b"), None);
    // The position of the HEAD route does not matter.
    for own in [plan("/a/b"), plan("/")] {
        let both = [get.clone(), own.by("HEAD")];
        assert_eq!([find(&both, "HEAD", "/a/b"), find(&both, "GET", "/a/b")], [Some(1), Some(0)]);
    }
    // The HEAD route does not match this path.
    assert_eq!(find(&[get, plan("/c").by("HEAD")], "HEAD", "/a/b"), Some(0));
    assert_eq!(find(&[plan("/").by("HEAD")], "GET", "/"), None);
}

/// A route without a path would otherwise never win over the one for `/`.
#[test]
fn a_route_without_a_path_is_one_for_the_root() {
    let canary = [Field { name: "x-canary", value: b"1" }];
    let router = router(&[plan("/"), MatchPlan::default().with("x-canary", "1")]);
    assert_eq!(router.find(&head("GET", "", &canary), "/x"), Some(1));
    assert_eq!(router.find(&head("GET", "", &[]), "/x"), Some(0));
}

#[test]
fn many_routes_are_kept_apart() {
    let plans: Vec<_> = (0..2000).map(|n| plan(&format!("h{}.example/p{n}/x", n % 50))).collect();
    let router = router(&plans);
    for n in [0, 7, 1999] {
        let host = format!("h{}.example", n % 50);
        assert_eq!(router.find(&head("GET", &host, &[]), &format!("/p{n}/x/y")), Some(n));
        assert_eq!(router.find(&head("GET", "h.example", &[]), &format!("/p{n}/x")), None);
    }
}

#[test]
fn too_many_expressions_for_one_host_are_refused() {
    let mut plans = vec![plan("a.example~x"); MAX_REGEXES];
    plans.push(plan("b.example~x"));
    assert!(Router::new(plans.clone()).is_ok());
    plans.push(plan("a.example~y"));
    let fault = Router::new(plans).unwrap_err();
    assert_eq!(fault, RouterFault::Regexes { host: "a.example".to_owned() });
}

#[test]
fn a_host_that_no_request_has_is_refused_with_its_cause() {
    let fault = |text: &str| HostPattern::parse(text).unwrap_err();
    let written = |text: &str| text.to_owned();
    for text in ["https://example.com", "example.com/api"] {
        assert_eq!(fault(text), HostFault::Url(written(text)));
    }
    for text in ["*", "api.*", "*api.example.com", "*.*.com", "a.*.com"] {
        assert_eq!(fault(text), HostFault::Star(written(text)));
    }
    for text in ["example.com:http", "example.com:", "a:0", "a:65536", "[::1]:x"] {
        assert_eq!(fault(text), HostFault::Port(written(text)));
    }
    for text in ["", ".", ".example.com", "a..b", "a b", "[::1", "[x]", "*.[::1]", "a@b", "*."] {
        assert_eq!(fault(text), HostFault::Name(written(text)));
    }
    assert_eq!(fault("bücher.example"), HostFault::NotAscii(written("bücher.example")));
}

#[test]
fn a_path_that_no_request_has_is_refused_with_its_cause() {
    for text in ["/api/*", "/api*", "*", "/a/*/b"] {
        assert_eq!(PathPattern::prefix(text), Err(MatchFault::Star(text.to_owned())));
        assert_eq!(PathPattern::exact(text), Err(MatchFault::Star(text.to_owned())));
    }
    let why = |text| PathPattern::prefix(text).unwrap_err().to_string();
    assert_eq!(why("api"), "`api` is not a valid path: a path must start with `/`");
    assert!(why("/a?b=1").contains("`%3F`") && why("/a/..%2f").contains("encoded slash"));
    assert!(PathPattern::prefix("/a%2A").is_ok());
}

#[test]
fn an_expression_that_is_none_or_too_large_is_refused_with_its_cause() {
    let why = |text| PathPattern::regex(text).unwrap_err().to_string();
    assert_eq!(why("/a("), "`/a(` is not a valid regular expression: unclosed group");
    assert!(why("^/(?=a)").contains("look-around"), "{}", why("^/(?=a)"));
    assert!(why("(a{999}){999}").contains("size limit"), "{}", why("(a{999}){999}"));
    assert!(why("^/café").contains("%C3%A9"));
    for text in ["^/[a-z0-9-]{1,63}/\\d+(\\.\\w+)?$", "(?i)\\.(jpe?g|png|webp)$"] {
        assert!(PathPattern::regex(text).is_ok(), "{text}");
    }
}

#[test]
fn methods_and_headers_that_no_request_has_are_refused() {
    assert_eq!(method("purge").as_deref(), Ok("purge"));
    assert_eq!(method("GET,POST"), Err(MatchFault::Method("GET,POST".to_owned())));
    assert!(method("").is_err() && header("x y", "1").is_err() && header("x:", "1").is_err());
    assert_eq!(header("x", "a\r\nb"), Err(MatchFault::HeaderValue("x".to_owned())));
    assert_eq!(header("X-É", "1"), Err(MatchFault::HeaderName("X-É".to_owned())));
}

#[test]
fn a_label_is_the_match_in_short() {
    for (text, label) in [
        ("api.example.com/apiA", "api.example.com/apiA"),
        ("*.Example.com:8080/", "*.example.com:8080/"),
        ("/a/", "/a"),
        ("=/a/", "=/a/"),
        ("~^/v[0-9]+/", "~^/v[0-9]+/"),
    ] {
        assert_eq!(plan(text).label(), label);
    }
    assert_eq!(MatchPlan::default().label(), "/");
    assert_eq!(plan("/a").by("POST").by("GET").label(), "/a[GET,POST]");
}

#[test]
fn a_label_is_as_unique_as_the_match_and_tells_no_value() {
    let long = "/a".repeat(60);
    let plans = [
        plan("/a"),
        plan("=/a"),
        plan("a.example/a"),
        plan("/a").by("GET"),
        plan("~/a[GET]"),
        plan("~/a").by("GET"),
        plan("/a").with("x-token", "secret"),
        plan("/a").with("x-token", "other"),
        plan(&long),
        plan(&format!("{long}/b")),
        plan("~a b"),
        plan("~a_b"),
    ];
    let mut labels: Vec<_> = plans.iter().map(MatchPlan::label).collect();
    for label in &labels {
        assert!(label.len() < 100 && label.bytes().all(|byte| byte.is_ascii_graphic()), "{label}");
        assert!(!label.contains("secret"));
    }
    labels.sort();
    labels.dedup();
    assert_eq!(labels.len(), plans.len());
    let one = plan("/a").with("a", "1").with("b", "2");
    assert_eq!(one.label(), plan("/a").with("b", "2").with("a", "1").label());
    // Metric and limit names depend on this label.
    assert_eq!(plan("/a").with("x-canary", "1").label(), "/a[x-canary]#f1b9e1a7");
}

#[test]
fn a_route_behind_one_with_the_same_match_is_unreachable() {
    let finds = |plans: &[MatchPlan]| {
        let found = unreachable(plans);
        found.iter().map(|found| (found.route, found.behind)).collect::<Vec<_>>()
    };
    assert_eq!(finds(&[plan("/a"), plan("/b"), plan("/%61/")]), [(2, 0)]);
    assert_eq!(finds(&[plan("A.example/"), plan("a.example./")]), [(1, 0)]);
    assert_eq!(finds(&[plan("/"), MatchPlan::default()]), [(1, 0)]);
    assert_eq!(finds(&[plan("/a").by("GET").by("PUT"), plan("/a").by("PUT")]), [(1, 0)]);
    assert_eq!(finds(&[plan("/a"), plan("a.example/a"), plan("=/a"), plan("~/a")]), []);
    assert_eq!(finds(&[plan("/a"), plan("/a").by("GET"), plan("/a").with("x", "1")]), []);
    assert_eq!(finds(&[plan("/a").by("GET"), plan("/a").by("PUT"), plan("/a")]), []);
    assert_eq!(finds(&[plan("/a").with("x", "1"), plan("/a").with("x", "2")]), []);
    let several = || plan("/a").with("x", "1").or("2");
    assert_eq!(finds(&[several(), plan("/a").with("x", "2")]), [(1, 0)]);
    assert_eq!(finds(&[plan("/a").with("x", "2"), several()]), []);
}

#[test]
fn an_expression_for_everything_leaves_nothing_to_prefixes() {
    let plans = [plan("/a"), plan("=/a"), plan("b.example/"), plan("~x"), plan("~.*"), plan("~y")];
    let found = unreachable(&plans);
    let behind = |route| Unreachable { route, behind: 4 };
    assert_eq!(found, [behind(0), behind(5)]);
}

fn any_plan() -> impl Strategy<Value = MatchPlan> {
    let host = prop::sample::select(vec![
        "",
        "",
        "a.example",
        "b.a.example",
        "*.example",
        "*.a.example",
        "a.example:81",
        "a.example:80",
        "*.example:81",
        "[::1]",
    ]);
    let path = prop::sample::select(vec![
        "/", "/a", "/a/b", "/a/b/c", "/ab", "=/a", "=/a/", "=/a/b", "~b", "~^/a/", "/@",
    ]);
    let methods = prop::collection::vec(prop::sample::select(vec!["GET", "PUT", "HEAD"]), 0..3);
    let headers =
        prop::sample::select(vec![("x", "1", None), ("y", "2", None), ("x", "2", Some("1"))]);
    let headers = prop::collection::vec(headers, 0..3);
    (host, path, methods, headers).prop_map(|(host, path, methods, headers)| {
        let plan = plan(&format!("{host}{path}"));
        let plan = methods.into_iter().fold(plan, MatchPlan::by);
        headers.into_iter().fold(plan, |plan, (name, value, other)| {
            let plan = plan.with(name, value);
            other.into_iter().fold(plan, MatchPlan::or)
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn the_tables_find_what_a_search_of_all_routes_does(
        plans in prop::collection::vec(any_plan(), 0..30),
        host in "(|b\\.|c\\.b\\.)(a\\.|A\\.|)(example|other)\\.?(:80|:81)?|\\[0:0::1\\]|",
        path in "(/(a|b|c|ab|%40|%2F)){0,4}/?",
        method in "GET|PUT|HEAD",
        fields in prop::collection::vec(
            prop::sample::select(vec![("X", "1"), ("y", "2"), ("x", "2")]), 0..3),
    ) {
        let path = format!("/{path}");
        let path = normalize(&path).unwrap();
        let fields: Vec<_> =
            fields.iter().map(|(name, value)| Field { name, value: value.as_bytes() }).collect();
        let head = head(&method, &host, &fields);
        let found = router(&plans).find(&head, &path);
        prop_assert_eq!(found, reference::find(&plans, &head, &path));
        for hidden in unreachable(&plans) {
            prop_assert_ne!(found, Some(hidden.route));
        }
    }

    /// If a route has several matches, the most specific one determines its precedence.
    #[test]
    fn a_route_with_several_matches_is_found_by_the_one_that_is_most_specific(
        routes in prop::collection::vec(prop::collection::vec(any_plan(), 1..4), 0..10),
        host in "(b\\.|)(a\\.|)(example|other)",
        path in "(/(a|b|ab)){0,3}",
    ) {
        let head = head("GET", &host, &[]);
        let path = format!("/{path}").replace("//", "/");
        let numbered = routes.iter().enumerate();
        let plans: Vec<_> = numbered
            .flat_map(|(route, plans)| plans.iter().map(move |plan| (route, plan.clone())))
            .collect();
        let found = Router::of_routes(plans.clone()).unwrap().find(&head, &path);
        let (owners, plans): (Vec<_>, Vec<_>) = plans.into_iter().unzip();
        prop_assert_eq!(found, reference::find(&plans, &head, &path).map(|plan| owners[plan]));
    }

    #[test]
    fn nothing_makes_it_panic(host in any::<String>(), path in any::<String>()) {
        let _ = (HostPattern::parse(&host), PathPattern::prefix(&path), PathPattern::exact(&path));
        let router = router(&[plan("a.example/a"), plan("*.b/%40"), plan("~a"), plan("[::1]/")]);
        router.find(&head("GET", &host, &[]), &path);
    }
}
