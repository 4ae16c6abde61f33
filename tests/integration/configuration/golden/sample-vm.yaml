workers: 2
shutdown_timeout: 30s
drain_delay: 5s
rules:
  - name: web
    listen: "0.0.0.0:80"
    backends: ["10.0.0.11:8080", "10.0.0.12:8080"]
    health_check: { type: http, path: /healthz, interval: 1s, timeout: 500ms, rise: 2, fall: 2 }
    rate_limit: { connections_per_second: 1000, burst: 2000 }
cluster:
  enabled: true
  bind_addr: "0.0.0.0:9090"
  advertise_addr: "10.0.0.1:9090"
  state_dir: /var/lib/tidegate
  node_name: lb1
  peers: []
