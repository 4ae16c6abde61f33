# The first of three nodes that have their own rules and one seed. The other nodes differ only in the lines marked (node).

shutdown_timeout: 30s
drain_delay: 5s                       # /readyz fails for this long before shutdown; exceed the external check interval

rules:
  - name: web
    listen: "0.0.0.0:80"
    backends: ["10.0.0.11:8080", "10.0.0.12:8080"]
    health_check: { type: http, path: /healthz, interval: 1s, timeout: 5s, rise: 2, fall: 2 }
    rate_limit: { connections_per_second: 1000, burst: 2000 }     # per client address, across all nodes

cluster:
  enabled: true
  bind_addr: "0.0.0.0:9090"
  advertise_addr: "10.0.0.1:9090"     # (node) the address at which peers reach this node
  state_dir: /var/lib/tidegate        # keeps the node ID, generation and known peers across restarts
  node_name: lb1                      # (node)
  peers: []                           # (node) empty on the first node; on the others: ["10.0.0.1:9090"]
