use proptest::prelude::*;

use super::*;

/// Generates raw paths from the fragments that cause edge cases.
const WRITTEN: &str =
    "(/|//|a|b|api|\\.|\\.\\.|%2e|%2E|%61|%2F|%2f|%5c|;|%3b|%40|@|é|%25| |\\\\){0,12}";

#[track_caller]
fn reads(written: &str, normal: &str) {
    assert_eq!(normalize(written).as_deref(), Ok(normal), "{written}");
}

#[track_caller]
fn refuses(written: &str, why: PathFault) {
    assert_eq!(normalize(written), Err(why), "{written}");
}

#[test]
fn a_usual_path_is_borrowed() {
    for path in
        ["/", "*", "/api/v1/", "/.well-known/acme-challenge/x_-~", "/a%20b/%C3%A9", "/a;v=1,2/@b:c"]
    {
        assert!(matches!(normalize(path), Ok(Cow::Borrowed(same)) if same == path), "{path}");
    }
}

#[test]
fn what_need_not_be_encoded_is_decoded_and_the_rest_is_in_upper_case() {
    reads("/%61p%69/%7euser", "/api/~user");
    reads("/a%3ab%c3%a9", "/a%3Ab%C3%A9");
    reads("/%2541", "/%2541");
    reads("/%25%34%31", "/%2541");
}

#[test]
fn what_must_be_encoded_is_encoded() {
    reads("/café", "/caf%C3%A9");
    reads("/a b\"<>^`{|}", "/a%20b%22%3C%3E%5E%60%7B%7C%7D");
    refuses("/a\\b", PathFault::Backslash);
}

#[test]
fn dot_segments_are_resolved_and_names_with_dots_are_not() {
    reads("/a/./b/../c", "/a/c");
    reads("/a/%2e/b/%2E./c", "/a/c");
    reads("/a/b/..", "/a/");
    reads("/a/b/.", "/a/b/");
    reads("/a/.../b/..c/.d", "/a/.../b/..c/.d");
}

#[test]
fn slashes_are_merged_and_the_last_one_stays() {
    reads("//a///b//", "/a/b/");
    reads("/page//admin", "/page/admin");
    reads("/a/b", "/a/b");
}

#[test]
fn nothing_is_above_the_root() {
    reads("/../../a", "/a");
    reads("/a/../../b", "/b");
    reads("/..", "/");
}

#[test]
fn dots_behind_an_empty_segment_have_two_readings() {
    refuses("/public//../admin", PathFault::DotsBehindEmpty);
    refuses("/a//b/../..", PathFault::DotsBehindEmpty);
    refuses("/a//b//c/../d/../..", PathFault::DotsBehindEmpty);
    reads("/a//b/../c", "/a/c");
    reads("/a//./b", "/a/b");
}

#[test]
fn an_encoded_slash_is_kept_unless_it_hides_dots() {
    reads("/@scope%2fname", "/@scope%2Fname");
    reads("/a%2F..b%5cc..", "/a%2F..b%5Cc..");
    for path in ["/a/..%2fb", "/a%2F..", "/%2e%2e%5cb", "/a%2f%2E%2fb", "/a%5C..%5C"] {
        refuses(path, PathFault::HiddenDots);
    }
}

#[test]
fn a_parameter_is_kept_unless_it_hides_dots() {
    reads("/a;x=1/b..;y", "/a;x=1/b..;y");
    for path in ["/a/..;/b", "/a/..;x=1/b", "/a/%2e%2e;/b", "/a/.;/b", "/a/..%3b/b", "/a/..;%2Fb"] {
        refuses(path, PathFault::HiddenDots);
    }
}

#[test]
fn what_is_malformed_is_refused() {
    for path in ["/100%", "/%", "/%4", "/%zz", "/%u002e", "/%+1", "/%%34%31"] {
        refuses(path, PathFault::Percent);
    }
    refuses("/a%00.png", PathFault::Nul);
    refuses("/a\0", PathFault::Nul);
    refuses("/admin#x", PathFault::Delimiter);
    refuses("/a?b", PathFault::Delimiter);
    refuses("api", PathFault::Relative);
    refuses("", PathFault::Relative);
    reads("/100%25%3F%23", "/100%25%3F%23");
}

#[test]
fn a_character_without_a_meaning_in_paths_compares_as_its_encoding() {
    assert_eq!(comparable("/%40admin%2B%3B%2F%25%20"), "/@admin+;%2F%25%20");
    assert!(matches!(comparable("/@admin%2F"), Cow::Borrowed(_)));
}

#[track_caller]
fn strips(written: &str, prefix: &str, rest: Option<&str>) {
    assert_eq!(replace_prefix(written, prefix, "").as_deref(), rest, "{written} under {prefix}");
}

#[test]
fn a_prefix_is_stripped_however_it_is_spelled() {
    for path in
        ["/api/x", "/%61pi/x", "//api/./x", "/api//x", "/y/../api/x", "/api/../api/x", "/../api/x"]
    {
        strips(path, "/api", Some("/x"));
        strips(path, "/%61pi/", Some("/x"));
    }
    strips("/%40a/x", "/@a", Some("/x"));
    strips("/api/y/../x", "/api", Some("/y/../x"));
}

#[test]
fn whole_segments_are_stripped_or_none() {
    for path in ["/apiary/x", "/ap", "/x/api", "/api%2Fx", "/api/../x", "/API/x", "*", "/api/%"] {
        strips(path, "/api", None);
    }
}

#[test]
fn the_rest_is_kept_byte_for_byte() {
    strips("/api/%7Ea//b%2fc/é/", "/api", Some("/%7Ea//b%2fc/é/"));
    strips("/api/v1/x", "/api/v1", Some("/x"));
    strips("//a", "/", Some("/a"));
    strips("/api/%2F/evil.example", "/api", Some("/%2F/evil.example"));
}

#[test]
fn the_rest_begins_with_one_slash() {
    strips("/api", "/api", Some("/"));
    strips("/api/", "/api", Some("/"));
    strips("/api/.//.", "/api", Some("/"));
    strips("/api//evil.example", "/api", Some("/evil.example"));
    strips("/api/.//evil.example", "/api", Some("/evil.example"));
}

/// The table of the Gateway API for ReplacePrefixMatch.
#[test]
fn a_prefix_is_replaced_without_doubling_or_losing_a_slash() {
    for (written, prefix, with, result) in [
        ("/foo/bar", "/foo", "/xyz", "/xyz/bar"),
        ("/foo/bar", "/foo", "/xyz/", "/xyz/bar"),
        ("/foo/bar", "/foo/", "/xyz", "/xyz/bar"),
        ("/foo/bar", "/foo/", "/xyz/", "/xyz/bar"),
        ("/foo", "/foo", "/xyz", "/xyz"),
        ("/foo/", "/foo", "/xyz", "/xyz/"),
        ("/foo/bar", "/foo", "", "/bar"),
        ("/foo/", "/foo", "", "/"),
        ("/foo", "/foo", "", "/"),
        ("/foo/", "/foo", "/", "/"),
        ("/foo", "/foo", "/", "/"),
        ("/foo", "/", "/xyz", "/xyz/foo"),
        ("/api/foo/public/bar", "/api/foo/public/", "/", "/bar"),
    ] {
        let replaced = replace_prefix(written, prefix, with);
        assert_eq!(replaced.as_deref(), Some(result), "{written} {prefix} {with}");
    }
}

#[test]
fn a_path_does_not_climb_out_of_what_replaces_the_root() {
    for written in ["/../admin", "/a/../../admin", "/./%2e%2e/admin"] {
        assert_eq!(replace_prefix(written, "/", "/v2").as_deref(), Some("/v2/admin"), "{written}");
    }
    assert_eq!(replace_prefix("/..", "/", "/v2").as_deref(), Some("/v2/"));
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..Default::default() })]

    #[test]
    fn a_normal_form_is_its_own(written in WRITTEN) {
        if let Ok(normal) = normalize(&format!("/{written}")) {
            let again = normalize(&normal);
            prop_assert_eq!(again.as_deref(), Ok(&*normal));
            prop_assert!(normal.is_ascii() && !normal.contains("//") && !normal.contains("/../"));
        }
    }

    #[test]
    fn the_quick_pass_takes_only_what_rewriting_would_leave(written in WRITTEN) {
        let written = format!("/{written}");
        if is_normal(written.as_bytes()) {
            prop_assert_eq!(rewrite(&written), Ok(written));
        }
    }

    #[test]
    fn stripping_and_normalizing_may_change_places(
        written in WRITTEN,
        prefix in "(/a|/b|/api|/@){0,2}",
        with in "(|/|/v2)",
    ) {
        let written = format!("/{written}");
        let Ok(normal) = normalize(&written) else {
            prop_assert_eq!(replace_prefix(&written, &prefix, &with), None);
            return Ok(());
        };
        let late = replace_prefix(&written, &format!("/{prefix}"), &with);
        let early = replace_prefix(&normal, &format!("/{prefix}"), &with);
        let late = late.map(|path| normalize(&path).unwrap().into_owned());
        prop_assert_eq!(late.as_deref(), early.as_deref());
    }

    #[test]
    fn nothing_makes_it_panic(written in any::<String>(), prefix in any::<String>()) {
        let _ = normalize(&written);
        let _ = replace_prefix(&written, &prefix, &prefix);
        let _ = comparable(&written);
    }
}
