//! HTTP/1.x messages, with an example of each construct that parsers disagree about.

/// One request head per line. `|` stands for CRLF.
const REQUESTS: &str = "\
GET /a%2Fb?x=1&y HTTP/1.1|Host: a.example:8080|User-Agent: curl/8|Accept: */*|Via: 1.0 b
POST http://a.example/x HTTP/1.1|host: A.example:80|Content-Length: 5|Expect: 100-continue
PUT / HTTP/1.1|Host: [::1]|Transfer-Encoding: Chunked|Trailer: x|TE: trailers, gzip;q=0.5
GET /ws HTTP/1.1|Host: a|Connection: keep-alive, Upgrade|Upgrade: h2c, foo/2, websocket|X_Real_IP: b
OPTIONS * HTTP/1.1|Host: a|Connection: close, x-a|X-A: b|X-Forwarded-For: 192.0.2.1, 10.0.0.3
GET / HTTP/1.0|X-Forwarded-Host: b:1|X-Forwarded-Proto: https|Forwarded: for=\"[::1]\";proto=http
POST / HTTP/1.1|Host: a|Content-Length: 5|Transfer-Encoding: chunked
POST / HTTP/1.1|Host: a|Transfer-Encoding: gzip, chunked
GET / HTTP/1.1|Host : a
GET / HTTP/1.1|Host: a| folded: b";

const RESPONSES: &str = "\
HTTP/1.1 200 OK|Server: b|Content-Length: 12|Date: Sun, 06 Nov 1994 08:49:37 GMT|Vary: *
HTTP/1.1 200|Transfer-Encoding : chunked|Trailer: digest|Connection: x-a|X-A: b|Via: 1.1 c
HTTP/1.0 404 Not Found|Connection: keep-alive|Content-Length: 0
HTTP/1.1 304 Not Modified|ETag: \"a\"|Content-Length: 7
HTTP/1.1 204 No Content|Content-Length: 3
HTTP/1.1 103 Early Hints|Link: </a>; rel=preload
HTTP/1.1 101 Switching Protocols|Connection: Upgrade|Upgrade: websocket
HTTP/1.1 426 Upgrade Required|Upgrade: TLS/1.2|Connection: upgrade
HTTP/1.1 200 OK|Set-Cookie: a=b; Path=/|Set-Cookie: c=d|Keep-Alive: timeout=5
HTTP/1.1 200 OK|Content_Length: 7|Content-Length: 0
HTTP/1.1 200 OK|Content-Length: 5|Content-Length: 5";

const BODIES: &str = "\
5|hello|0||
005;a=\"b\";c|hello|1 |x|0||
5 ; a = b|hello|0    ||
A|0123456789|0;x|Digest: sha-256=x|Content-Length: 3|x_forwarded_for: a||GET /
fffffffffffffff|x
0|Not a field||";

const PATHS: &str = "/ * //a///b// /api/v1/x /%61pi/./y/%2E%2e/é /@admin/%40 /a%2Fb%5cc /a/..;x/b \
                     /api/..%2Fb /a//../b /a;v=1,2/%25%20 /../api/ /100%";

/// Cookies as clients send them; the last names a backend.
const COOKIES: &str = "\
a=1; tg=x;b=\"2\"; ;=;c; tg=y
tg = \"z\"  ; d=e=f;
\"; x=\"; \"=\"
tg-0a1b2c3d=AAAAAAAAAAABAAAAAgBlU_EA";

/// Requests that negotiate a content encoding, each followed by its response.
const ENCODING_EXCHANGES: &str = "\
GET / HTTP/1.1|Host: a|Accept-Encoding: gzip, deflate, br;q=0.9, zstd||HTTP/1.1 200 OK|Content-Type: text/html; charset=utf-8|Content-Length: 99|ETag: \"a\"|Accept-Ranges: bytes
GET / HTTP/1.1|Host: a|accept_encoding: *;q=0.5, identity;q=0||HTTP/1.1 200 OK|Content-Type: application/a+json|Transfer-Encoding: chunked|Vary: Origin|Trailer: b
HEAD / HTTP/1.1|Host: a|Accept-Encoding: GZIP;Q=1.000||HTTP/1.1 404 x|Content-Type: text/css|Content-Encoding: identity|Content-Length: 10|Vary: *
GET / HTTP/1.1|Host: a|Accept-Encoding: br|If-None-Match: W/\"a\"||HTTP/1.1 304 x|ETag: \"a\"|Vary:
GET / HTTP/1.1|Host: a|Accept-Encoding: br|Cookie: a=b|Origin: http://a:1||HTTP/1.1 200 OK|Content-Type: text/xml|Cache-Control: a, no-transform
GET / HTTP/1.1|Host: a|Accept-Encoding: br|Cookie: a=b|Referer: http://b/||HTTP/1.0 200 OK|Content-Type: text/xml|Content-Range: bytes 0-1/2
GET / HTTP/1.1|Host: a|Accept-Encoding: br|Cookie: a=b|Sec-Fetch-Site: same-site||HTTP/1.0 200 OK|Content-Type: text/xml|Digest: a
GET / HTTP/1.1|Host: a||HTTP/1.1 206 x|Content-Type: text/css|Content-Length: 2|Content-Range: bytes 0-1/99
GET / HTTP/1.1|Host: a|Accept-Encoding: gzip||HTTP/1.1 200 OK|Content-Type: text/html|ETag:|ETag: W/\"b\"|ETag:";

/// Request heads.
pub(crate) fn requests() -> Vec<Vec<u8>> {
    heads(REQUESTS)
}

/// Response heads.
pub(crate) fn responses() -> Vec<Vec<u8>> {
    heads(RESPONSES)
}

/// Chunked bodies, some with trailing data.
pub(crate) fn bodies() -> Vec<Vec<u8>> {
    BODIES.lines().map(|body| body.replace('|', "\r\n").into_bytes()).collect()
}

/// Request heads, each followed by its response head.
pub(crate) fn encoding_exchanges() -> Vec<Vec<u8>> {
    heads(ENCODING_EXCHANGES)
}

/// Requests with their responses, which use every caching header, and messages between caches.
pub(crate) fn cache_exchanges() -> Vec<Vec<u8>> {
    let mut seeds = heads(
        "GET / HTTP/1.1|Host: a|Range: bytes=1-5|If-Range: \"a\"|If-None-Match: W/\"a\", \"b\"|Accept-Language: de||\
         HTTP/1.1 200 OK|Cache-Control: public, max-age=60, x=\"a,b\", stale-if-error=5|Age: 3|ETag: \"a\"|Vary: Accept-Language\n\
         GET / HTTP/1.1|Host: a|Authorization: a|Cache-Control: max-stale, min-fresh=1|If-Modified-Since: Sat Jan  1 00:00:00 2000||\
         HTTP/1.1 200 OK|CDN-Cache-Control: s-maxage=60, no-cache|Cache-Tag: a,b|Location: https://a:1/b?c\n\
         GET / HTTP/1.1|Host: a|Cookie: a=b|Pragma: no-cache||\
         HTTP/1.1 404 X|Expires: Sunday, 02-Jan-00 00:00:00 GMT|Date: Sat, 01 Jan 2000 00:00:00 GMT|Vary: Cookie|Surrogate-Key: a b",
    );
    seeds.push(br#"{"end":[["X-Sum","caf\u00e9"]]}"#.to_vec());
    seeds
}

/// Values of `Cookie`.
pub(crate) fn cookies() -> Vec<Vec<u8>> {
    COOKIES.lines().map(|cookies| cookies.as_bytes().to_vec()).collect()
}

/// Paths before normalization.
pub(crate) fn paths() -> Vec<Vec<u8>> {
    PATHS.split(' ').map(|path| path.as_bytes().to_vec()).collect()
}

/// Converts each line of `text` to a message head, replacing `|` with CRLF.
fn heads(text: &str) -> Vec<Vec<u8>> {
    text.lines().map(|head| format!("{}\r\n\r\n", head.replace('|', "\r\n")).into_bytes()).collect()
}

/// Header values, trailers, and health check responses.
pub(super) fn grpc() -> Vec<Vec<u8>> {
    [
        &b"99999999H"[..],
        b"250m",
        b"application/grpc+proto",
        b"100%25 of %E2%98%83 %zz %f",
        b"grpc-message: a%20b\r\ngrpc-status: 14\r\n\r\n",
        b"\0\0\0\0\x02\x08\x01",
        b"\0\0\0\0\x08\x12\x02\x08\x02\x18\x09\x08\x01",
    ]
    .map(<[u8]>::to_vec)
    .into()
}

/// The first bytes from an HTTP/2 client and from a backend, and responses to convert to frames.
pub(crate) fn frames() -> Vec<Vec<u8>> {
    // SETTINGS, HEADERS, DATA, PING, and the beginning of another.
    let frames = [
        &b"\0\0\x06\x04\0\0\0\0\0\0\x04\0\x01\0\0"[..],
        b"\0\0\x03\x01\x04\0\0\0\x01\x82\x86\x84",
        b"\0\0\x05\0\x01\0\0\0\x01hello",
        b"\0\0\x08\x06\0\0\0\0\0........",
        b"\0\0",
    ];
    let client = [tidegate_http::h2::PREFACE, &frames.concat()].concat();
    // An interim response, a padded response with a Huffman-coded value, trailers, and a GOAWAY.
    let backend = [
        &b"\0\0\0\x04\0\0\0\0\0"[..],
        b"\0\0\x05\x01\x04\0\0\0\x01\x08\x03103",
        b"\0\0\x03\x01\x08\0\0\0\x01\x01\x88\0",
        b"\0\0\x04\x09\x04\0\0\0\x01\x76\x82\x1b\x1f",
        b"\0\0\x02\0\0\0\0\0\x01ok",
        b"\0\0\x01\x01\x05\0\0\0\x01\xbe",
        b"\0\0\x08\x07\0\0\0\0\0\0\0\0\x01\0\0\0\0",
    ];
    responses().into_iter().chain([client, backend.concat()]).collect()
}
