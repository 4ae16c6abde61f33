workers: 2
admin: { listen: "127.0.0.1:9900" }
access_log: { output: stdout, format: json }
rules:
  - name: web
    listen: "127.0.0.1:8443"
    protocol: http
    tls: { cert: ./certs/server.crt, key: ./certs/server.key }
    rate_limit: { type: fixed_window, limit: 100, window: "1m" }
    routes:
      - name: a
        match: { path_prefix: /apiA }
        backends: ["127.0.0.1:8081", "127.0.0.1:8082"]
      - name: b
        match: { path_prefix: /apiB }
        strip_prefix: /apiB
        backends: ["127.0.0.1:8083"]
  - name: to-https
    listen: "127.0.0.1:8080"
    protocol: http
    routes:
      - redirect: "https://{host}:8443{path}{query}"
