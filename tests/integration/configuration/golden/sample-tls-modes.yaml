workers: 2
admin: { listen: "127.0.0.1:9900" }
trusted_proxies: ["127.0.0.0/8"]
rules:
  - name: terminate
    listen: "127.0.0.1:8443"
    backends: ["127.0.0.1:8000", "127.0.0.1:8001"]
    tls: { cert: ./certs/server.crt, key: ./certs/server.key }
  - name: by-name
    listen: "127.0.0.1:8444"
    backends: ["127.0.0.1:8000", "127.0.0.1:8001"]
    tls:
      cert: ./certs/server.crt
      key: ./certs/server.key
      certificates:
        - { server_name: other.example.org, cert: ./certs/other/server.crt, key: ./certs/other/server.key }
  - name: reencrypt
    listen: "127.0.0.1:8445"
    backends: ["127.0.0.1:8002"]
    tls: { cert: ./certs/server.crt, key: ./certs/server.key }
    backend_tls: { ca: ./certs/ca.crt, server_name: localhost }
  - name: pinned
    listen: "127.0.0.1:8450"
    backends: ["127.0.0.1:8002"]
    tls: { cert: ./certs/server.crt, key: ./certs/server.key }
    backend_tls: { pinned_cert: ./certs/server.crt, server_name: localhost }
  - name: mutual
    listen: "127.0.0.1:8446"
    balance: least_connections
    backends: ["127.0.0.1:8000", "127.0.0.1:8001"]
    tls:
      cert: ./certs/server.crt
      key: ./certs/server.key
      client_ca: ./certs/ca.crt
      client_crl: ./certs/ca.crl
    authorization:
      rules:
        - "client.a-deny-127.0.0.1:8000"
        - "client.c-deny-127.0.0.1:8000"
        - "client.c-deny-127.0.0.1:8001"
  - name: optional
    listen: "127.0.0.1:8447"
    backends: ["127.0.0.1:8000", "127.0.0.1:8001"]
    tls:
      cert: ./certs/server.crt
      key: ./certs/server.key
      client_ca: ./certs/ca.crt
      client_auth: optional
    rate_limit: { connections_per_second: 1, burst: 3, key: identity }
  - name: through
    listen: "127.0.0.1:8448"
    backends: []
    tls:
      mode: passthrough
      routes:
        - { server_name: localhost, backends: ["127.0.0.1:8002"] }
        - { server_name: "*.example.com", backends: ["127.0.0.1:8002"] }
  - name: proxied
    listen: "127.0.0.1:8449"
    backends: ["127.0.0.1:8003"]
    proxy_protocol: { accept: true, send: v2 }
    tls: { cert: ./certs/server.crt, key: ./certs/server.key }
