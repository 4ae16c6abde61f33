# The entry point for client traffic.
apiVersion: v1
kind: Service
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
spec:
  type: LoadBalancer
  # Preserves client IPs, which limits and bans depend on. With `Cluster`, all traffic would come from Kubernetes nodes.
  externalTrafficPolicy: Local
  selector: { app.kubernetes.io/name: tidegate }
  ports:
    - { name: http, port: 80, targetPort: http }
    # For a TLS rule with HTTP/3 (see README.md):
    # - { name: https, port: 443, targetPort: 8443, protocol: TCP }
    # - { name: http3, port: 443, targetPort: 8443, protocol: UDP }
---
# Peer discovery: this name resolves to all pods.
apiVersion: v1
kind: Service
metadata:
  name: tidegate-headless
  labels: { app.kubernetes.io/name: tidegate }
spec:
  clusterIP: None
  # A node waits for a peer's response before it becomes ready, so pods must be discoverable earlier.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: tidegate }
  ports:
    - { name: gossip, port: 9090, protocol: UDP }
    - { name: push-pull, port: 9090, protocol: TCP }
    - { name: admin, port: 9900, protocol: TCP }
