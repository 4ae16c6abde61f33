# The configuration of every pod. A change reaches running pods within about a minute, and they reload it without a
# restart and without dropping connections.

apiVersion: v1
kind: ConfigMap
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
data:
  lb.yaml: |
    # Together with the preStop sleep (35 s), these must fit into the StatefulSet's terminationGracePeriodSeconds (105 s).
    drain_delay: 5s                   # keep serving until the pod is removed from all endpoints
    shutdown_timeout: 40s

    # Probes and Prometheus connect from outside the pod. Everything except the probes requires a token.
    admin: { listen: "0.0.0.0:9900", token_file: ./token, read_token_file: ./read-token }

    discovery: { kubernetes: {} }     # uses the pod's service account; see rbac.yaml

    rules:
      - name: web
        listen: "0.0.0.0:8080"
        protocol: http
        # The pods of the Service `web` in this namespace. Add `port` if the Service has several ports.
        backends: [{ kubernetes: "${POD_NAMESPACE:-default}/web" }]
        health_check: { type: http, path: /healthz }
        retries: {}                   # retry requests that were sent to a pod that just terminated
        rate_limit: { requests_per_second: 300, burst: 600 }      # per client address, across all pods

    cluster:
      enabled: true
      node_name: "${POD_NAME}"
      # zone: "${POD_ZONE}"           # for `prefer_zone`; see README.md
      bind_addr: "0.0.0.0:9090"
      # Resolves to all pods, including this one. The name is resolved again whenever nodes are missing.
      peers: ["tidegate-headless:9090"]
      forget_after: 2m                # a pod that was killed and does not return raises no alert
      keys_file: ./cluster.keys
      state_dir: /var/lib/tidegate
