# One rule for all applications. The test replaces FILES with the directory of its credentials.
workers: 2
rules:
  - name: web
    listen: "127.0.0.1:443"
    protocol: http
    tls: { cert: FILES/server.crt, key: FILES/server.key, handshake_timeout: 60s }
    http3: true
    compression: true
    cache: { ignore_query: ["utm_*", response-content-language] }
    connect_timeout: 30s
    health_check: { type: none }
    backends: ["127.0.0.1:9000"] # MinIO
    routes:
      - name: tomcat
        match: { path_prefix: /shop }
        backends: ["127.0.0.1:8080"]
      - name: tomcat-login
        match: { path_prefix: /shop/login }
        rate_limit: { limit: 5, window: 24h }
        backends: ["127.0.0.1:8080"]
      - name: django
        match: { path_prefix: /django }
        backends: ["127.0.0.1:8000"]
      - name: django-login
        match: { path: /django/admin/login/, method: POST }
        rate_limit: { limit: 5, window: 24h }
        backends: ["127.0.0.1:8000"]
      - name: git
        match: { path_prefix: /git }
        backends: ["127.0.0.1:8081"]
      - name: git-private
        match: { path_prefix: /git/private.git }
        auth: { basic: FILES/users }
        backends: ["127.0.0.1:8081"]
      - name: prometheus
        match: { path_prefix: /prometheus }
        auth: { basic: FILES/users }
        backends: ["127.0.0.1:9090"]
