workers: 2
admin: { listen: "127.0.0.1:9900" }
rules:
  - name: web
    listen: "0.0.0.0:8080"
    backends: ["backend1:8081", "backend2:8081", "backend3:8081"]
    health_check: { type: http, path: /healthz, interval: 1s, timeout: 500ms, rise: 2, fall: 2 }
    rate_limit: { connections_per_second: 300, burst: 600 }
