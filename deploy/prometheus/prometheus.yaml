# Prometheus configuration for one cluster: prometheus --config.file=deploy/prometheus/prometheus.yaml
#
# Scrape all nodes of a cluster under one `job`. The rules use that label to identify the cluster.

global: { scrape_interval: 15s, evaluation_interval: 15s }
rule_files: [rules.yaml]
scrape_configs:
  - job_name: tidegate
    static_configs:
      - targets: ["10.0.0.1:9900", "10.0.0.2:9900", "10.0.0.3:9900"]
    # In Kubernetes, instead of static_configs:
    #dns_sd_configs: [{ names: [tidegate-headless.default.svc.cluster.local], type: A, port: 9900 }]
    # A copy of `admin.read_token_file`, which must contain the same token on all nodes.
    authorization: { credentials_file: /etc/prometheus/tidegate.token }
    # To encrypt the scrapes, set `admin.tls` on all nodes. Add `ca_file` for a private CA.
    #scheme: https
    #tls_config: { server_name: lb.example.com }
