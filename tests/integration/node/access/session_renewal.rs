//! An auth service renews a session during a request that needs several subrequests.

use super::jwt::Api;
use crate::node::http::raw_http::{header, http_backend, send, status};

#[tokio::test(flavor = "multi_thread")]
async fn renewed_cookie_reaches_later_subrequests_and_the_client() {
    // The old cookie is valid only in the first subrequest, which is for a POST with its conditions.
    let service = http_backend(|head| {
        let cookie = header(head, "Cookie").unwrap_or_default();
        let is_conditional = header(head, "If-Match").is_some();
        let is_repeated = head.contains("X-Forwarded-Uri: /conditional") && !is_conditional;
        let (status, headers) = match (header(head, "X-Forwarded-Method").unwrap(), cookie) {
            ("POST", "a=1; session=old") if !is_repeated => {
                (if is_conditional { 412 } else { 200 }, "Set-Cookie: session=new; Path=/\r\n")
            }
            ("POST" | "PUT", "a=1; session=new") => (200, ""),
            ("DELETE", "a=1; session=new") => (403, ""),
            ("PATCH", _) => return "invalid\r\n\r\n".to_owned(),
            _ => (401, ""),
        };
        format!("HTTP/1.1 {status} Decided\r\n{headers}Content-Length: 0\r\n\r\n")
    })
    .await;
    let auth =
        format!("forward: 'http://{}/verify', client_headers: [Set-Cookie]", service.address);
    let api = Api::start(&format!("auth: {{ {auth} }}")).await;
    for (request, extra, expected) in [
        ("POST /", "X-HTTP-Method-Override: PUT", 200),
        ("POST /conditional", "If-Match: \"1\"", 200),
        ("POST /", "X-HTTP-Method-Override: DELETE", 403),
        ("POST /", "X-HTTP-Method-Override: PATCH", 503),
    ] {
        let response = send(&api.node, 1, request, &["Cookie: a=1; session=old", extra]).await;
        assert_eq!(status(&response), expected, "{extra}");
        assert_eq!(
            response.matches("Set-Cookie: session=new; Path=/\r\n").count(),
            1,
            "{response}"
        );
    }
}
