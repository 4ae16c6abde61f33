# The rules of the cluster. Activate them on every node with `tidegate apply rules.yaml`.

rules:
  - name: web
    listen: "[::]:443"                # IPv6 and IPv4; use 0.0.0.0 if the kernel has no IPv6
    protocol: http
    tls:
      acme:
        domains: [example.com]
      plaintext: { listen: "[::]:80", action: redirect }
    balance: least_connections
    backends: ["10.0.0.11:8080", "10.0.0.12:8080"]
    # health_check: { type: http, path: /healthz }    # default is a TCP connect check
