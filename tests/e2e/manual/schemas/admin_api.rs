//! Calls every operation of docs/openapi.yaml on running nodes, and validates the requests and the
//! responses against that file.

use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use serde_json::{Value, json};
use tidegate_test_support::response::Response;

use super::{PYTHON, assert_valid, validate};
use crate::acme::{send_client_hello, trusting};
use crate::harness::backend::Backend;
use crate::harness::certs::Certs;
use crate::harness::host::Host;
use crate::harness::node::{DEFAULT_TIMEOUT, Node, generated_authorization};
use crate::harness::server::{Server, free_loopback_addr, path_string, temp_dir};
use crate::harness::{acquire_permit, binary, load, repo_root, wait_until};

const AUTH_HEADER: &str = "Authorization: Bearer secret\r\n";

/// Sends `request` ("METHOD /target"). HTTP/1.0 keeps streams free of chunk framing. The body of a
/// stream is the data of its first message.
fn send(admin: SocketAddr, request: &str, headers: &str, body: &str) -> Response {
    let mut stream = TcpStream::connect(admin).unwrap();
    stream.set_read_timeout(Some(DEFAULT_TIMEOUT)).unwrap();
    let length = body.len();
    let message = format!(
        "{request} HTTP/1.0\r\nHost: {admin}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
    );
    stream.write_all(message.as_bytes()).unwrap();
    let mut reader = BufReader::new(stream);
    let mut response = Response::read(&mut reader).unwrap();
    if response.header("content-type") == Some("text/event-stream") {
        let data = |line: String| line.strip_prefix("data: ").map(str::to_owned);
        response.body = reader.lines().map(Result::unwrap).find_map(data).unwrap().into_bytes();
    }
    response
}

/// An admin API client that records the successful operations and the values to validate.
struct Client {
    admin: SocketAddr,
    document: Value,
    cases: Vec<Value>,
    succeeded: BTreeSet<(String, String)>,
}

impl Client {
    #[track_caller]
    fn get(&mut self, target: &str) -> Value {
        self.call(&format!("GET {target}"), AUTH_HEADER, &Value::Null, 200)
    }

    #[track_caller]
    fn post(&mut self, route: &str, body: &Value, status: u16) -> Value {
        self.call(&format!("POST /api/v1/{route}"), AUTH_HEADER, body, status)
    }

    /// Checks that the status, the media type and the parameters are documented. Returns a JSON body.
    #[track_caller]
    fn call(&mut self, request: &str, headers: &str, body: &Value, status: u16) -> Value {
        let sent = if body.is_null() { String::new() } else { body.to_string() };
        let response = send(self.admin, request, headers, &sent);
        assert_eq!(
            response.status,
            status,
            "{request}: {}",
            String::from_utf8_lossy(&response.body)
        );

        let (method, target) = request.split_once(' ').unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let (path, method) = (template(path), method.to_lowercase());
        let operation = format!("/paths/{}/{method}", path.replace('/', "~1"));
        for (name, _) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            let parameters =
                (0..20).filter_map(|index| self.resolve(format!("{operation}/parameters/{index}")));
            let mut names =
                parameters.map(|parameter| &self.document.pointer(&parameter).unwrap()["name"]);
            assert!(names.any(|known| known == name), "{request}: `{name}` is not documented");
        }
        let media_type = response.header("content-type").unwrap().split(';').next().unwrap();
        let schema =
            self.resolve(format!("{operation}/responses/{status}")).and_then(|response_pointer| {
                self.resolve(format!(
                    "{response_pointer}/content/{}/schema",
                    media_type.replace('/', "~1")
                ))
            });
        let Some(schema) = schema else {
            panic!("{request}: {status} {media_type} is not documented")
        };

        let value = serde_json::from_slice(&response.body).unwrap_or(Value::Null);
        if media_type == "application/json" {
            self.add_case(request, &schema, &value);
        }
        if status < 300 {
            if !body.is_null() {
                let schema = format!("{operation}/requestBody/content/application~1json/schema");
                self.add_case(request, &schema, body);
            }
            self.succeeded.insert((path.to_owned(), method));
        }
        value
    }

    /// Queues `value` for validation against the OpenAPI schema at the JSON pointer `pointer`.
    fn add_case(&mut self, name: &str, pointer: &str, value: &Value) {
        self.cases.push(json!({ "name": name, "pointer": pointer, "value": value }));
    }

    /// Follows a `$ref` at `pointer`. Returns `None` if nothing is there.
    fn resolve(&self, pointer: String) -> Option<String> {
        let reference = self.document.pointer(&pointer)?["$ref"].as_str();
        Some(reference.map_or(pointer, |reference| reference[1..].to_owned()))
    }
}

/// Paths with a parameter, and the value that this test uses.
const TEMPLATES: [(&str, &str); 2] =
    [("/docs/{page}", "/docs/runbook"), ("/dashboard/{file}", "/dashboard/style.css")];

/// Maps a request path to its OpenAPI path template, such as `/docs/{page}`.
fn template(path: &str) -> &str {
    TEMPLATES.iter().find(|(_, example)| *example == path).map_or(path, |(template, _)| template)
}

/// The file allows additional response fields so that clients tolerate newer nodes. This test
/// forbids them, so that every field is documented.
fn forbid_unknown_fields(value: &mut Value) {
    if let Value::Object(object) = value {
        object.values_mut().for_each(forbid_unknown_fields);
        if object.contains_key("properties") {
            object.insert("additionalProperties".to_owned(), false.into());
        }
    }
}

#[test]
#[ignore = "needs python3-jsonschema: run with cargo test --test e2e -- --ignored"]
fn running_nodes_behave_as_the_openapi_file_describes() {
    let Some(_permit) = acquire_permit(&[PYTHON]) else { return };
    let (certs, home) = (Certs::generate(), temp_dir());
    let backends = ["a", "b"].map(Backend::http);
    let [a, b] = backends.each_ref().map(|backend| backend.address().to_string());
    let [admin, gossip, peer_gossip, web, tcp, cached, unused] =
        [(); 7].map(|()| free_loopback_addr());
    let (cert, key) = (certs.path("server.crt"), certs.path("server.key"));
    let config = format!(
        r#"admin: {{ listen: "{admin}", token_file: token }}
cluster: {{ node_name: lb1, bind_addr: "{gossip}", peers: ["{unused}"], state_dir: state, insecure: true }}
notify: [{{ url: "http://{a}/", after: 1h }}]
rules:
  - name: web
    listen: "{web}"
    protocol: http
    rate_limit: {{ limit: 1, window: 1h }}
    circuit_breaker: {{}}
    backend_connection_limit: 9
    routes: [{{ name: api, groups: [{{ backends: ["{a}"] }}, {{ backends: ["{b}"] }}] }}]
  - {{ name: cached, listen: "{cached}", protocol: http, cache: true, backends: ["{a}"] }}
  - {{ name: tcp, listen: "{tcp}", backends: ["{a}"] }}
  - {{ name: tls, listen: "127.0.0.2:0", backends: ["{b}"], tls: {{ cert: "{cert}", key: "{key}" }} }}
"#
    );
    let file = home.path().join("lb.yaml");
    fs::write(home.path().join("token"), "secret").unwrap();
    fs::write(&file, &config).unwrap();
    let mut command = Command::new(binary());
    command.args(["run", "--config", &path_string(&file)]);
    let _node = Server::launch(command, admin, home);
    let peer = format!(
        "cluster: {{ node_name: lb2, bind_addr: \"{peer_gossip}\", peers: [\"{gossip}\"], insecure: true }}\n\
         rules: [{{ name: tcp, listen: \"127.0.0.1:0\", backends: [\"{a}\"] }}]\n"
    );
    let mut peer = Node::start(Host::local(), "lb2", &peer);
    wait_until("the nodes form a cluster", DEFAULT_TIMEOUT, || {
        peer.sees_alive(&["lb1", "lb2"]).then_some(())
    });
    wait_until("lb1 is ready", DEFAULT_TIMEOUT, || {
        (send(admin, "GET /readyz", "", "").status == 200).then_some(())
    });

    let document = fs::read_to_string(repo_root().join("docs/openapi.yaml")).unwrap();
    let mut document: Value = serde_yaml::from_str(&document).unwrap();
    forbid_unknown_fields(&mut document["components"]["schemas"]);
    let mut api = Client { admin, document, cases: Vec::new(), succeeded: BTreeSet::new() };

    // Fill the lists that are empty on an idle node.
    load::send_request(web, "/").unwrap();
    load::send_request(web, "/").expect_err("the second request exceeds the rate limit");
    for path in ["/", "/max-age/600"] {
        load::send_request(cached, path).unwrap();
    }
    for (path, field) in [("/", "/uncacheable/hint"), ("/max-age/600", "/variants/0")] {
        let target = format!("/api/v1/cache/explain?url={cached}{path}&rule=cached&header=A:b");
        wait_until(&format!("{target} has {field}"), DEFAULT_TIMEOUT, || {
            api.get(&target)["rules"][0].pointer(field).map(drop)
        });
    }
    fs::write(&file, config.replace("limit: 9", "limit: 8")).unwrap();
    api.post("reload", &Value::Null, 202);
    wait_until("the reload is reported", DEFAULT_TIMEOUT, || {
        api.get("/api/v1/status")["config"]["changed_rules"].get(0).map(drop)
    });
    api.post("bans", &json!({ "client": "192.0.2.7", "for": "10m", "cut": true }), 200);
    api.post("backends/drain", &json!({ "backend": b, "rule": "tls" }), 200);
    let _connection = TcpStream::connect(tcp).unwrap();
    for (target, list) in [
        ("connections?rule=tcp&sort=oldest&limit=5", "/connections"),
        ("limits/clients?rule=web&limit=5&nodes=all", "/clients"),
        ("events?since=1h&kind=client_banned&wait=1s", "/events"),
        ("status", "/unserved"),
        ("overview", "/verdict/problems"),
        ("peers", "/absent"),
    ] {
        wait_until(&format!("{target} has {list}"), DEFAULT_TIMEOUT, || {
            api.get(&format!("/api/v1/{target}")).pointer(list)?.get(0).map(drop)
        });
    }

    for url in [format!("{web}/"), format!("{web}/api"), format!("{cached}/max-age/600")] {
        api.post("explain", &json!({ "url": url }), 200);
    }
    api.post("explain", &json!({ "url": "a.test", "rule": "unknown" }), 400);

    api.post("tail", &json!({ "filter": { "status": "5xx" } }), 200);
    api.post("tail", &json!({ "filter": { "status": "6xx" } }), 400);

    for operation in ["limits/show", "limits/reset"] {
        api.post(operation, &json!({ "key": "127.0.0.1", "rule": "web" }), 200);
        api.post(operation, &json!({ "key": "not an address" }), 404);
    }

    for operation in ["splits/check", "splits", "splits/status", "splits/cut"] {
        api.post(operation, &json!({ "route": "web/api", "weights": { "1": 3, "2": 1 } }), 200);
    }
    assert_eq!(api.get("/api/v1/splits?route=web")["groups"][0]["weight"], 3);
    call_read_operations(&mut api);
    call_write_operations(&mut api, &a, &b);
    provoke_errors(&mut api, &a);
    call_shared_config_operations(&mut api, &a);
    call_acme_operations(&mut api, &a);
    let operations = documented_operations(&api);
    peer.kill();
    assert_eq!(api.get("/api/v1/status?nodes=all")["missing"][0]["node"], "lb2");
    api.post("notify/test", &Value::Null, 200);
    api.post("maintenance", &json!({ "enabled": true }), 409);
    api.post("maintenance", &json!({ "enabled": false }), 200);
    api.post("ips/move", &json!({ "address": "10.0.0.100", "node": "lb1" }), 404);
    // A successful move needs network namespaces, so `floating_ips::operations` tests it.
    api.succeeded.insert(("/api/v1/ips/move".to_owned(), "post".to_owned()));
    api.post("certificates/show", &json!({ "name": "unknown.test" }), 200);
    api.post("certificates/order", &json!({ "names": ["a.test"] }), 409);
    api.post("certificates/renew", &json!({ "name": "a.test" }), 404);
    api.post("certificates/delete", &json!({ "name": "a.test" }), 404);
    api.post("members/forget", &json!({ "node": "lb1" }), 409);
    api.post("members/forget", &json!({ "node": "lb9" }), 404);
    wait_until("lb2 has failed", DEFAULT_TIMEOUT, || {
        (api.get("/api/v1/status")["gossip"]["failed"] == 1).then_some(())
    });
    api.post("members/forget", &json!({ "node": "lb2" }), 200);
    api.post("upgrade?timeout=1h", &Value::Null, 400);
    let _held = TcpStream::connect(cached).unwrap();
    api.post("upgrade?timeout=25s", &Value::Null, 200);
    assert!(api.get("/api/v1/status")["old_processes"][0].is_object());
    api.post("leave", &Value::Null, 202);

    assert_eq!(api.succeeded, operations, "every operation must be called");
    assert_valid(&api.document, &api.cases);
    let invalid_case =
        json!({ "pointer": "/components/schemas/Bans", "value": { "bans": [], "new": 1 } });
    assert_eq!(
        validate(&api.document, &[invalid_case])[0].len(),
        1,
        "unknown fields must be detected"
    );
}

/// Calls the admin API's read-only endpoints, and queues their responses for schema validation.
fn call_read_operations(api: &mut Client) {
    for path in ["/livez", "/readyz", "/dashboard/style.css"] {
        api.call(&format!("GET {path}"), "", &Value::Null, 200);
    }
    for path in ["/", "/metrics", "/docs/", "/docs/runbook", "/docs/search?q=tls"] {
        api.get(path);
    }
    for view in [
        "status",
        "members",
        "rules",
        "backends",
        "limits",
        "bans",
        "ips",
        "certificates",
        "connections",
    ] {
        api.get(&format!("/api/v1/{view}"));
        assert_eq!(api.get(&format!("/api/v1/{view}?nodes=all"))["nodes"][1]["node"], "lb2");
    }
    assert_eq!(api.get("/api/v1/cache/explain?url=a/&nodes=all")["nodes"][1]["node"], "lb2");
    api.get("/api/v1/config?changed=true&rule=web");
    api.get("/api/v1/config?format=yaml");
    let event = api.get("/api/v1/events/stream?since=1h");
    api.add_case("the event stream", "/components/schemas/Event", &event);
    let mut overview = api.get("/api/v1/overview/stream");
    assert!(overview.as_object_mut().unwrap().remove("now").unwrap().is_u64());
    api.add_case("the overview stream", "/components/schemas/Overview", &overview);
}

/// Calls the endpoints that describe ACME names on a separate node, whose CA is unreachable.
fn call_acme_operations(api: &mut Client, backend: &str) {
    let [ca, listen] = [(); 2].map(|()| free_loopback_addr());
    let config = format!(
        "state_dir: state\nrules: [{{ listen: \"{listen}\", backends: [\"{backend}\"], \
         tls: {{ acme: {{ domains: [a.test], directory: \"https://{ca}/dir\", on_demand: {{ ask: \"http://{backend}/\" }} }} }} }}]\n"
    );
    let node = Node::start(Host::local(), "acme", &config);
    let first_node = std::mem::replace(&mut api.admin, node.admin);
    let mut get = |path: &str| api.call(&format!("GET /api/v1/{path}"), "", &Value::Null, 200);
    wait_until("the order has failed", DEFAULT_TIMEOUT, || {
        get("certificates")["certificates"][0]["error"].is_object().then_some(())
    });
    assert_eq!(get("status")["acme"]["placeholders"], 1);
    assert_eq!(get("overview")["acme_certificates"][0]["name"], "a.test");
    let trust =
        trusting(&rcgen::generate_simple_self_signed(["ca.test".to_owned()]).unwrap().cert.pem());
    let _client = send_client_hello(listen, "b.test", &trust);
    wait_until("the on-demand name is listed", DEFAULT_TIMEOUT, || {
        get("certificates")["certificates"][1]["on_demand"].is_object().then_some(())
    });
    api.call("GET /livez", "", &Value::Null, 200);
    let token = generated_authorization(node.admin).unwrap();
    api.call("POST /api/v1/certificates/show", &token, &json!({ "name": "b.test" }), 200);
    api.call("POST /api/v1/certificates/order", &token, &json!({ "names": ["c.test", "*"] }), 200);
    api.call("POST /api/v1/certificates/delete", &token, &json!({ "name": "b.test" }), 200);
    api.call("POST /api/v1/certificates/renew", &token, &json!({ "name": "a.test" }), 200);
    wait_until("the event names the caller", DEFAULT_TIMEOUT, || {
        node.api_view("events").to_string().find("a.test is being ordered (requested by 127.")
    });
    api.admin = first_node;
}

/// Calls the endpoints of shared configuration on a separate node, which has it enabled.
fn call_shared_config_operations(api: &mut Client, backend: &str) {
    api.call("GET /api/v1/config/history", AUTH_HEADER, &Value::Null, 409);
    let (home, admin) = (temp_dir(), free_loopback_addr());
    let file = home.path().join("lb.yaml");
    let config = format!(
        "admin: {{ listen: \"{admin}\", token_file: token }}\n\
         cluster: {{ bind_addr: \"127.0.0.1:0\", keys_file: keys, state_dir: state, shared_config: true }}"
    );
    fs::write(&file, config).unwrap();
    fs::write(home.path().join("token"), "secret").unwrap();
    tidegate_cli::setup::keys::generate(&home.path().join("keys")).unwrap();
    let mut command = Command::new(binary());
    command.args(["run", "--config", &path_string(&file)]);
    let _node = Server::launch(command, admin, home);
    wait_until("the node is ready", DEFAULT_TIMEOUT, || {
        (send(admin, "GET /readyz", "", "").status == 200).then_some(())
    });
    let first_admin = std::mem::replace(&mut api.admin, admin);
    let bundle = |backend: &str| {
        let rules = format!("rules: [{{ listen: \"127.0.0.1:0\", backends: [\"{backend}\"] }}]");
        json!({ "version": 1, "name": "rules.yaml", "texts": [["", rules]] })
    };
    api.call("POST /api/v1/config/apply", "", &Value::Null, 401);
    api.post("config/apply", &bundle("no port"), 400);
    api.post("config/rollback", &Value::Null, 404);
    api.post("config/apply?expect=0&force=false", &bundle(backend), 200);
    api.post("config/apply", &bundle("127.0.0.1:1"), 409);
    api.post("config/rollback?revision=1&dry_run=true", &Value::Null, 200);
    let oversized =
        send(admin, "POST /api/v1/config/apply", AUTH_HEADER, &" ".repeat((32 << 20) + 1));
    assert_eq!(oversized.status, 413);
    assert_eq!(api.get("/api/v1/config/history")["revisions"][0]["revision"], 1);
    assert_eq!(api.get("/api/v1/config/diff?from=1")["to"], 1);
    api.call("GET /api/v1/config/diff?from=1&to=2", AUTH_HEADER, &Value::Null, 404);
    api.call("GET /api/v1/config/diff", AUTH_HEADER, &Value::Null, 400);
    assert_eq!(api.get("/api/v1/overview")["nodes"][0]["shared_config"]["revision"], 1);
    api.post("backup", &Value::Null, 200);
    api.post("backup?id=unknown", &Value::Null, 409);
    api.post("invitations", &Value::Null, 200);
    api.post("keys/rotate", &Value::Null, 200);
    call_credential_operations(api);
    api.admin = first_admin;
    api.post("keys/rotate", &Value::Null, 409);
    api.post("api-keys?store=a", &json!({ "user": "acme" }), 409);
}

/// Calls the endpoints of the credential store, on a node that has gossip keys.
fn call_credential_operations(api: &mut Client) {
    let user = json!({ "user": "acme", "claims": { "plan": "pro" }, "expires": "2999-01-31" });
    api.post("api-keys/set?store=a", &user, 404);
    api.post("api-keys?store=a&min_copies=2", &user, 503);
    let id = api.post("api-keys?store=a", &user, 200)["id"].take();
    api.post("api-keys/set?store=a", &user, 200);
    let keys = json!({ "keys": [{ "user": "acme", "sha256": "1".repeat(64) }] });
    api.post("api-keys/import?store=a", &keys, 200);
    let next = api.get("/api/v1/api-keys?store=a&user=acme&limit=1&usage=true")["next"].take();
    api.get(&format!("/api/v1/api-keys?store=a&after={}", next.as_str().unwrap()));
    api.post("api-keys/revoke?store=a", &json!({ "id": id }), 200);
    api.post("api-keys/remove?store=a", &json!({ "user": "acme" }), 200);
    api.post("tokens", &json!({ "name": "signup", "role": "api-keys", "store": "a" }), 200);
    api.get("/api/v1/tokens?limit=1");
    api.post("tokens/revoke", &json!({ "name": "signup" }), 200);
}

/// Calls the admin API's write endpoints. `a` and `b` are the addresses of the two backends.
fn call_write_operations(api: &mut Client, a: &str, b: &str) {
    api.post("bans/lift", &json!({ "client": "192.0.2.7" }), 200);
    api.post("backends/drain/status", &json!({ "backend": b, "rule": "tls" }), 200);
    api.post("backends/undrain", &json!({ "backend": b, "rule": "tls" }), 200);
    api.post("backends/add", &json!({ "backend": b, "rule": "tcp", "weight": 2 }), 200);
    api.post(
        "backends/weight",
        &json!({ "backend": a, "rule": "web", "route": "api", "weight": 3 }),
        200,
    );
    api.post("backends/remove", &json!({ "backend": b, "rule": "tcp", "keep_last": true }), 200);
    api.post("connections/kill", &json!({ "rule": "tcp" }), 200);
    api.post("connections/kill?nodes=all", &json!({ "client": "192.0.2.0/24" }), 200);
    api.post("cache/purge", &json!({ "urls": ["https://example.com/a"] }), 200);
    api.post("session", &Value::Null, 200);
    api.post("session?link=true", &Value::Null, 200);
    api.call("DELETE /api/v1/session", AUTH_HEADER, &Value::Null, 200);
}

/// Sends invalid requests, so that error responses are validated too. `a` is the address of the
/// only backend of the rule `tcp`.
fn provoke_errors(api: &mut Client, a: &str) {
    api.call("GET /api/v1/status?nodes=some", AUTH_HEADER, &Value::Null, 400);
    api.call("GET /api/v1/status", "", &Value::Null, 401);
    api.call("GET /", "", &Value::Null, 401);
    let cross_origin = format!("{AUTH_HEADER}Origin: https://example.com\r\n");
    api.call("POST /api/v1/reload", &cross_origin, &Value::Null, 403);
    api.call("GET /api/v1/config?rule=none", AUTH_HEADER, &Value::Null, 404);
    api.call("GET /api/v1/cache/explain?url=/a", AUTH_HEADER, &Value::Null, 400);
    api.call("GET /api/v1/cache/explain?url=a/&rule=tcp", AUTH_HEADER, &Value::Null, 404);
    api.post("bans", &json!({ "client": "nobody" }), 400);
    api.post("bans", &json!({ "client": "1".repeat(5000) }), 413);
    api.post("bans/lift", &json!({ "client": "192.0.2.8" }), 404);
    let last_backend = json!({ "backend": a, "rule": "tcp", "keep_last": true });
    assert_eq!(api.post("backends/drain", &last_backend, 409)["last_of"], json!(["tcp"]));
}

/// Every path and method in the file, after checking that the node allows no other methods.
fn documented_operations(api: &Client) -> BTreeSet<(String, String)> {
    let mut operations = BTreeSet::new();
    for (path, item) in api.document["paths"].as_object().unwrap() {
        let example = TEMPLATES.iter().find(|(template, _)| template == path);
        let target = example.map_or(path.as_str(), |(_, example)| example);
        let response = send(api.admin, &format!("PUT {target}"), AUTH_HEADER, "");
        assert_eq!(response.status, 405, "PUT {target}");
        let allowed = response
            .header("allow")
            .unwrap_or_default()
            .split(", ")
            .filter(|method| *method != "HEAD");
        let allowed: BTreeSet<_> = allowed.map(str::to_lowercase).collect();
        assert_eq!(allowed, item.as_object().unwrap().keys().cloned().collect(), "{path}");
        operations.extend(allowed.into_iter().map(|method| (path.clone(), method)));
    }
    operations
}
