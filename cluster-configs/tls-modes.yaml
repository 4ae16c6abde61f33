# Every TLS mode, each on its own port. To try it with test certificates and backends:
#
#     tidegate certs --dir certs --wrong-ca
#     tidegate certs --dir certs/other --server-name other.example.org --clients 0
#     tidegate backend-server --listen 127.0.0.1:8000
#     tidegate backend-server --listen 127.0.0.1:8001
#     tidegate backend-server --listen 127.0.0.1:8002 --cert certs/server.crt --key certs/server.key
#     tidegate backend-server --listen 127.0.0.1:8003 --proxy-protocol
#     tidegate run --config cluster-configs/tls-modes.yaml
#     tidegate client --certs certs --id client.b --connect 127.0.0.1:8446
#
# docs/internals/tls-modes.md walks through it.

admin: { listen: "127.0.0.1:9900" }
trusted_proxies: ["127.0.0.0/8"]                  # peers that may send PROXY headers

upstreams:
  - name: app
    backends: ["127.0.0.1:8000", "127.0.0.1:8001"]

rules:
  # TLS termination.
  - name: terminate
    listen: "127.0.0.1:8443"
    upstream: app
    tls: { cert: ../certs/server.crt, key: ../certs/server.key }

  # Several certificates, selected by server name (SNI).
  - name: by-name
    listen: "127.0.0.1:8444"
    upstream: app
    tls:
      cert: ../certs/server.crt
      key: ../certs/server.key
      certificates:
        - { server_name: other.example.org, cert: ../certs/other/server.crt, key: ../certs/other/server.key }

  # Re-encryption: the backend's certificate is verified against a CA.
  - name: reencrypt
    listen: "127.0.0.1:8445"
    backends: ["127.0.0.1:8002"]
    tls: { cert: ../certs/server.crt, key: ../certs/server.key }
    backend_tls: { ca: ../certs/ca.crt, server_name: localhost }

  # Re-encryption with a pinned backend certificate.
  - name: pinned
    listen: "127.0.0.1:8450"
    backends: ["127.0.0.1:8002"]
    tls: { cert: ../certs/server.crt, key: ../certs/server.key }
    backend_tls: { pinned_cert: ../certs/server.crt, server_name: localhost }

  # Mutual TLS, with per-client authorization of backends.
  - name: mutual
    listen: "127.0.0.1:8446"
    balance: least_connections
    backends: ["127.0.0.1:8000", "127.0.0.1:8001"]
    tls:
      cert: ../certs/server.crt
      key: ../certs/server.key
      client_ca: ../certs/ca.crt
      client_crl: ../certs/ca.crl
    authorization:
      rules:
        - "client.a-deny-127.0.0.1:8000"
        - "client.c-deny-127.0.0.1:8000"
        - "client.c-deny-127.0.0.1:8001"

  # Optional client certificates, with a rate limit per identity.
  - name: optional
    listen: "127.0.0.1:8447"
    upstream: app
    tls:
      cert: ../certs/server.crt
      key: ../certs/server.key
      client_ca: ../certs/ca.crt
      client_auth: optional
    rate_limit: { connections_per_second: 1, burst: 3, key: identity }

  # TLS passthrough: the backend terminates TLS and is selected by server name.
  - name: through
    listen: "127.0.0.1:8448"
    backends: []
    tls:
      mode: passthrough
      routes:
        - { server_name: localhost, backends: ["127.0.0.1:8002"] }
        - { server_name: "*.example.com", backends: ["127.0.0.1:8002"] }

  # PROXY protocol: required from a downstream load balancer, and sent to the backend.
  - name: proxied
    listen: "127.0.0.1:8449"
    backends: ["127.0.0.1:8003"]
    proxy_protocol: { accept: true, send: v2 }
    tls: { cert: ../certs/server.crt, key: ../certs/server.key }
