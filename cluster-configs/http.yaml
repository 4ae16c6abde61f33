# Path-based HTTP routing with TLS termination. To try it with test certificates and backends:
#
#     tidegate certs --dir certs
#     tidegate backend-server --http --listen 127.0.0.1:8081 --name a1
#     tidegate backend-server --http --listen 127.0.0.1:8082 --name a2
#     tidegate backend-server --http --listen 127.0.0.1:8083 --name b1
#     tidegate run --config cluster-configs/http.yaml
#     curl --cacert certs/ca.crt https://localhost:8443/apiA/users
#
# See docs/routing.md for routes and docs/rate-limiting.md for limits.

admin: { listen: "127.0.0.1:9900" }

# One line per request: status, latency, backend, route.
access_log: { output: stdout, format: json }

rules:
  - name: web
    listen: "127.0.0.1:8443"
    protocol: http
    tls:
      cert: ../certs/server.crt
      key: ../certs/server.key
      # Redirects plain HTTP to HTTPS.
      plaintext: { listen: "127.0.0.1:8080", action: redirect }
    # Per client address. In a cluster, the limit applies across all nodes.
    rate_limit: { type: fixed_window, limit: 100, window: "1m" }
    routes:
      - name: a
        match: { path_prefix: /apiA }
        backends: ["127.0.0.1:8081", "127.0.0.1:8082"]
      - name: b
        match: { path_prefix: /apiB }
        strip_prefix: /apiB                       # the backend receives /users instead of /apiB/users
        backends: ["127.0.0.1:8083"]
