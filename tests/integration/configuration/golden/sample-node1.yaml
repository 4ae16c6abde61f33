workers: 2
admin: { listen: "0.0.0.0:9900", token_file: token }
rules:
  - name: web
    listen: "0.0.0.0:8080"
    backends: ["backend1:8081", "backend2:8081", "backend3:8081"]
    health_check: { type: http, path: /healthz, interval: 1s, timeout: 500ms, rise: 2, fall: 2 }
    rate_limit: { connections_per_second: 300, burst: 600 }
  - name: site
    listen: "0.0.0.0:8088"
    protocol: http
    health_check: { type: http, path: /healthz, interval: 1s, timeout: 500ms, rise: 2, fall: 2 }
    rate_limit: { type: fixed_window, limit: 100, window: "1m" }
    routes:
      - name: a
        match: { path_prefix: /apiA }
        backends: ["backend1:8081", "backend2:8081"]
      - name: b
        match: { path_prefix: /apiB }
        strip_prefix: /apiB
        backends: ["backend3:8081"]
cluster:
  enabled: true
  bind_addr: "0.0.0.0:9090"
  peers: ["node1:9090", "node2:9090", "node3:9090"]
  node_name: node1
