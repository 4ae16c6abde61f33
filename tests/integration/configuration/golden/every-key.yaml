workers: 2
shutdown_timeout: 30s
drain_delay: 0s
log: { level: info, format: text }
access_log: { output: stdout, format: json }
admin: { listen: "127.0.0.1:9900", token_file: ./token, tls: { cert: a.crt, key: a.key }, health_endpoint: "0.0.0.0:9901", trusted_origins: ["https://ops.example.com"] }
trusted_proxies: ["10.0.0.0/8"]
tcp:
  nodelay: true
  keepalive: { idle: 60s, interval: 10s, count: 6 }
  backlog: 4096
  max_handshakes: 1024
rules:
  - name: web
    listen: ["0.0.0.0:8080", "[::]:8080"]
    protocol: tcp
    balance: weighted_round_robin
    backends:
      - "127.0.0.1:8081"
      - { address: "app.internal:8082", weight: 3, backup: false, max_connections: 100 }
    health_check: { type: http, interval: 3s, timeout: 1s, rise: 2, fall: 3, port: 8081, path: /healthz, host: app, expect_status: "200-399", expect_body: ok, on_down: keep }
    outlier: { failures: 5, eject_for: 10s, max_ejected: 50% }
    panic_threshold: 0%
    slow_start: 0s
    connect_timeout: 2s
    connect_attempts: 3
    idle_timeout: 10m
    backend_connection_limit: { limit: 100, scope: node }
    backend_queue: { size: 0, timeout: 1s }
    rate_limit:
      enabled: true
      connections_per_second: 1000
      burst: 2000
      scope: cluster
      key: client
      action: delay
      delay_queue: 1024
      delay_max: 1s
      ipv6_prefix: 64
      exempt: ["10.0.0.0/8"]
      shadow: false
      max_keys: 131072
      consistency: auto
      on_partition: full
      on_isolated: local_full
    connection_limit: { per_client: 100, total: 10000, scope: cluster }
    bandwidth_limit:
      enabled: true
      client: { upload_per_sec: 10485760, download_per_sec: 10485760 }
      backend: { upload_per_sec: 100MiB, download_per_sec: 100MiB }
      scope: cluster
    access: { allow: ["0.0.0.0/0"], deny: ["203.0.113.0/24"] }
  - name: api
    listen: "0.0.0.0:8090"
    backends: ["127.0.0.1:8091"]
    rate_limit: { type: fixed_window, limit: 100, window: "1m" }
  - name: secure
    listen: "0.0.0.0:8443"
    proxy_protocol: { accept: true, send: v2 }
    tls:
      enabled: true
      mode: terminate
      cert: ./certs/server.crt
      key: ./certs/server.key
      ocsp: ./certs/server.der
      certificates:
        - { server_name: "*.example.com", cert: ./certs/wild.crt, key: ./certs/wild.key, ocsp: ./certs/wild.der }
      client_ca: ./certs/ca.crt
      client_auth: required
      client_crl: ./certs/ca.crl
      min_version: "1.2"
      alpn: [http/1.1, postgresql]
      handshake_timeout: 5s
      routes:
        - { server_name: db.example.com, alpn: [postgresql], backends: ["10.0.0.7:5432"] }
    backends:
      - "10.0.0.5:8443"
      - { address: "10.0.0.6:8443", server_name: app.internal }
      - { address: "10.0.0.8:8443", tls: { pinned_cert: ./certs/app.crt } }
      - { address: "127.0.0.1:8081", tls: { enabled: false } }
    backend_tls:
      enabled: true
      ca: ./certs/ca.crt
      server_name: app
      cert: ./certs/client.crt
      key: ./certs/client.key
      insecure_skip_verify: false
    authorization:
      default: allow
      rules:
        - "client.a-deny-127.0.0.1:8081"
        - { identity: "spiffe://prod/*", action: allow, backend: "127.0.0.1:8081" }
        - { identity: "dba.*", action: allow, route: db.example.com }
    rate_limit: { connections_per_second: 50, key: identity }
  - name: mysql
    listen: "0.0.0.0:3306"
    backends: ["10.0.2.1:3306", "10.0.2.2:3306"]
    health_check: { type: mysql, user: tidegate }
  - name: postgresql
    listen: "0.0.0.0:5432"
    backends: ["10.0.3.1:5432"]
    health_check: { type: postgresql, user: postgres, database: postgres }
  - name: redis
    listen: "0.0.0.0:6379"
    backends: ["10.0.4.1:6379"]
    health_check: { type: redis, user: check, password: secret }
  - name: redis-primary
    listen: "0.0.0.0:6380"
    backends: ["10.0.4.1:6379", "10.0.4.2:6379"]
    health_check: { type: tcp, send: 'INFO replication\r\n', expect: 'role:master' }
  - name: calls
    listen: "0.0.0.0:50051"
    backends: ["10.0.5.1:9090"]
    health_check: { type: grpc, service: my.Service }
  - name: through
    listen: "0.0.0.0:9443"
    backends: ["10.0.0.9:443"]
    tls: { mode: passthrough }
  - name: site
    listen: "0.0.0.0:8088"
    protocol: http
    balance: peak_ewma
    backend_connection_limit: { limit: 500, adaptive: true }
    backend_queue: { size: 1000, timeout: 2s }
    rate_limit:
      - { requests_per_second: 100, key: "header:X-Api-Key", headers: true }
      - { requests_per_second: 5000, key: rule }
    request_headers: { set: { X-Site: shop } }
    response_headers: { set: { Strict-Transport-Security: max-age=63072000 } }
    strip_prefix: /shop
    rewrite_prefix: /
    routes:
      - name: api
        match: { host: "*.example.com", path_prefix: /api, method: [GET, POST], headers: { x-canary: "1" } }
        groups:
          - { weight: 90, backends: ["10.0.1.1:8081"] }
          - { weight: 10, backends: ["10.0.1.2:8081"] }
        strip_prefix: /api
        rewrite_prefix: /v2
        connection_limit: { total: 100, queue: { size: 200, timeout: 2s } }
        request_headers: { set: { X-Client: "{client}" }, add: {}, remove: [X-Debug] }
        response_headers: { set: {}, add: {}, remove: [Server] }
        auth: { basic: ./htpasswd, realm: staff }
      - match: { host: [example.com, example.org], path: [/old, /older], headers: { x-stage: [live, test] } }
        redirect: { to: "https://{host}/new{query}", status: 308 }
      - match: { path_regex: "^/v[0-9]+/" }
        respond: { status: 410, body: gone, content_type: text/plain }
    http:
      path: as_is
      backend_reuse: idle
      backend_protocol: h1
      max_body: 100MiB
      max_header: 32KiB
      header_timeout: 10s
      request_timeout: 0s
      first_byte_timeout: 60s
      keep_alive: 75s
      max_streams: 256
      allow_methods: []
      forwarded_headers: [X-Forwarded-For, X-Forwarded-Proto]
    error_pages: { 404: errors/404.html, 5xx: [errors/5xx.html, errors/5xx.json] }
    retries: { on: [connect, refused, 502, 503, 504], attempts: 2, per_try_timeout: 0s, budget: 20%, methods: idempotent }
    compression: { enabled: true, algorithms: [zstd, br, gzip], min_size: 1KiB, types: [text/*, "*+json"] }
    circuit_breaker: { failures: 5, open_for: 10s, max_requests: 1024, error_rate: 50%, min_requests: 20, max_latency: 2s }
    sticky: { by: cookie, name: tg, ttl: 1h, path: /, domain: example.com, secure: true, same_site: lax }
    auth:
      enabled: true
      forward: "https://auth.internal:9091/verify"
      tls: { ca: ./certs/ca.crt }
      timeout: 10s
      backend_headers: [Remote-User, Remote-Groups]
      client_headers: [Set-Cookie]
      user_header: Remote-User
      allow_preflight: false
      hide_credentials: false
    backends: ["10.0.0.1:8081", "10.0.0.2:8081"]
  - name: overrides
    listen: "0.0.0.0:8444"
    protocol: http
    backends: ["https://app.internal"]
    tls: { cert: a.crt, key: a.key, client_ca: ./certs/ca.crt }
    connect_attempts: 5
    panic_threshold: 50%
    health_check: { type: redis, password: one }
    backend_tls: { pinned_cert: a.crt }
    http: { max_body: 1MiB, backend_protocol: auto }
    auth: { basic: ./htpasswd, hide_credentials: true }
    compression: true
    sticky: client
    routes:
      - name: all
        match: { path_prefix: /all }
        backends:
          - { address: "b:1", weight: 2, backup: true, max_connections: 7, server_name: b.internal }
          - { address: "b:2", tls: { ca: ./certs/ca.crt, server_name: c, cert: a.crt, key: a.key } }
        strip_prefix: /all
        rewrite_prefix: /v1
        request_headers: { set: { A: b }, add: { C: d }, remove: E }
        response_headers: { set: { A: b }, add: { C: d }, remove: E }
        balance: leastconn
        health_check: { type: redis, password: two, interval: 7s, on_down: reset }
        outlier: { failures: 3, eject_for: 7s, max_ejected: 70% }
        panic_threshold: 0
        slow_start: 7s
        connect_timeout: 7s
        connect_attempts: 3
        backend_connection_limit: { limit: 7, scope: cluster, adaptive: false }
        backend_queue: { size: 7, timeout: 7s }
        backend_tls: { insecure_skip_verify: true }
        rate_limit: { requests_per_second: 0.5, action: drop, consistency: strict, on_partition: proportional, on_isolated: deny, headers: false }
        connection_limit: { per_client: 7, total: 70, scope: node, queue: { size: 7 } }
        bandwidth_limit: { client: { upload_per_sec: 1KiB }, backend: { download_per_sec: 1MiB } }
        access: { allow: 10.0.0.0/8, deny: 10.0.0.7 }
        authorization: { default: deny, rules: [{ identity: a, action: allow }] }
        sticky: { name: lb, ttl: 0, same_site: strict }
        http: { path: normalize, backend_reuse: never, backend_protocol: h2, max_body: 100MiB, request_timeout: 7s, first_byte_timeout: 7s, forwarded_headers: [] }
        error_pages: { 503: errors/5xx.html }
        retries: { on: [5xx, unavailable], attempts: 3, per_try_timeout: 1s, budget: 7%, methods: [GET, POST] }
        circuit_breaker: { failures: 7 }
        auth: { forward: "https://auth.internal", tls: { pinned_cert: a.crt }, allow_preflight: true }
        cache: { enabled: false }
        compression: { algorithms: brotli, min_size: 7KiB, types: text/html }
      - name: same-as-rule
        match: { path_prefix: /same }
        groups: [{ backends: [{ address: "b:1", tls: { pinned_cert: a.crt } }] }]
        balance: weighted_round_robin
        health_check: { type: redis, password: three }
        outlier: {}
        panic_threshold: 50%
        slow_start: 0s
        connect_timeout: 2s
        connect_attempts: 5
        backend_queue: {}
        backend_tls: { pinned_cert: ./certs/app.crt }
        http: { max_body: 1MiB, request_timeout: 0s }
        auth: { basic: ./htpasswd, hide_credentials: true }
        compression: {}
        sticky: client
      - name: disabled
        match: { path_prefix: /disabled }
        backends: ["b:1", "https://b:2"]
        backend_tls: { enabled: false }
        rate_limit: [{ enabled: false }, { type: none }]
        bandwidth_limit: { enabled: false }
        auth: { enabled: false, realm: x }
        compression: false
        sticky: none
      - { match: { path: /inherited }, backends: ["b:1"], request_headers: { remove: [] } }
  - listen: "127.0.0.1:8445"
    protocol: http
    backends: [{ address: "b:1", tls: { enabled: false } }]
    rate_limit: [{ enabled: false }, { limit: 7, window: 1h }]
    bandwidth_limit: { enabled: false }
    tls: { enabled: false }
    backend_tls: { enabled: false }
    auth: { enabled: false }
    compression: false
    request_headers: {}
    error_pages: {}
    http: { keep_alive: 75s, allow_methods: TRACE }
    routes:
      - { respond: 404, match: { path: /a }, auth: { enabled: false }, compression: false, backend_tls: { enabled: false } }
cluster:
  enabled: true
  bind_addr: "0.0.0.0:9090"
  sync_addr: "0.0.0.0:9090"
  peers: ["10.0.0.2:9090", "seed.internal:9090"]
  node_name: n1
  advertise_addr: "10.0.0.1:9090"
  label: default
  state_dir: /var/lib/tidegate
  probe_all_below: 5
  traffic_cap: 3MiB
  keys_file: ./cluster.keys
  accept_plaintext_until: 2026-12-01T00:00:00Z
  insecure: false
  profile: lan
