# The configuration of tidegate.service. A running node applies changes within 2 seconds and ignores an invalid file.
# `tidegate check /etc/tidegate/lb.yaml` lists all errors.

rules:
  # A placeholder on loopback, to verify the installation: curl http://127.0.0.1:8080/
  - name: welcome
    listen: "127.0.0.1:8080"
    protocol: http
    routes:
      - respond: { status: 200, body: "tidegate works. Its configuration is /etc/tidegate/lb.yaml\n", content_type: text/plain }

  # Example: balance port 80 across two backends with health checks.
  # - name: web
  #   listen: "0.0.0.0:80"
  #   backends: ["10.0.0.11:8080", "10.0.0.12:8080"]
  #   health_check: { type: http, path: /healthz }

# For an HTTPS site with a certificate from Let's Encrypt, replace this file:
# `tidegate init /etc/tidegate/lb.yaml --domain example.com --backend 10.0.0.11:8080 --force`

# To create a cluster, run `tidegate init --shared-config --start` on the first host. `tidegate invite` then prints the
# `tidegate join` command for another host. Both `init` and `join` replace this file.

# Example: a manually configured cluster that shares limits and health checks. Each node lists some of its peers,
# and has a copy of the file that `tidegate keys generate` creates.
# cluster:
#   enabled: true
#   bind_addr: "0.0.0.0:9090"
#   peers: ["10.0.0.2:9090"]
#   keys_file: cluster.keys
