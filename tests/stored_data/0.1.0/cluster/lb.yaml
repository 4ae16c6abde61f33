workers: 1
admin: { listen: "0.0.0.0:9900", token_file: token }
cluster:
  enabled: true
  node_name: lb1
  bind_addr: "10.0.0.1:9090"
  peers: []
  keys_file: cluster.keys
  state_dir: state
rules:
  - name: tcp
    listen: "0.0.0.0:7000"
    backends:
      ["10.0.0.254:8081", "10.0.0.254:8082", "10.0.0.254:8083", "10.0.0.254:8084", "10.0.0.254:8085",
       { address: "10.0.0.254:8087", weight: 2 }]
  - name: limited
    listen: "0.0.0.0:7001"
    backends: ["10.0.0.254:8081"]
    rate_limit: { limit: 40, window: 30d }
