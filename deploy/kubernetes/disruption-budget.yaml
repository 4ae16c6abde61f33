# Draining Kubernetes nodes for maintenance evicts only one tidegate pod at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: tidegate }
