//! The manual's advice about caches causes no warnings.

use super::load_text;

#[test]
fn vary_for_a_header_that_selects_the_route_causes_no_warning() {
    for (vary, count) in
        [("X-Beta", 0), ("cookie, X-BETA, Accept-Encoding", 0), ("X-Beta, X-User", 2)]
    {
        let text = format!(
            "rules: [{{ listen: \"127.0.0.1:80\", protocol: http, backends: [\"b:1\"], cache: true, \
             response_headers: {{ add: {{ Vary: \"{vary}\" }} }}, routes: [{{ backends: [\"b:2\"], \
             match: {{ headers: {{ X-Beta: \"1\", Cookie: {{ regex: beta }} }} }} }}] }}]"
        );
        let warnings = load_text(&text).unwrap().warnings;
        assert_eq!(warnings.len(), count, "{vary}: {warnings:?}");
    }
}
