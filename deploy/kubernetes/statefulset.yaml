# A three-node cluster. Each node is named after its pod, whose name is stable across restarts.

apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
spec:
  replicas: 3
  serviceName: tidegate-headless
  # Pods can start in any order. Rolling updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Gives external load balancers time to discover a new pod before the next one is replaced.
  minReadySeconds: 10
  selector:
    matchLabels: { app.kubernetes.io/name: tidegate }
  template:
    metadata:
      labels: { app.kubernetes.io/name: tidegate }
    spec:
      # Covers the preStop sleep, drain_delay, shutdown_timeout, and 25 s to hand over rate limit usage.
      terminationGracePeriodSeconds: 105
      serviceAccountName: tidegate
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        # Lets the node read the mounted keys, which root owns, and write its state.
        fsGroup: 65532
        # Without this, each mount would make the private files in the state volume accessible to the group.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: { app.kubernetes.io/name: tidegate }
      containers:
        - name: tidegate
          image: tidegate
          # A pod that restarts with an invalid configuration falls back to the last good one and reports this.
          args: [run, --config, /etc/tidegate/lb.yaml, --last-good, /var/lib/tidegate/last-good]
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - name: POD_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # For `kubectl exec tidegate-0 -- /tidegate members`.
            - { name: TIDEGATE_TOKEN_FILE, value: /etc/tidegate/token }
          ports:
            - { name: http, containerPort: 8080 }
            - { name: gossip, containerPort: 9090, protocol: UDP }
            - { name: push-pull, containerPort: 9090, protocol: TCP }
            - { name: admin, containerPort: 9900 }
          # A cloud load balancer keeps sending connections until its health checks have failed, and kube-proxy forwards
          # them to a terminating pod only while that pod is ready.
          lifecycle:
            preStop: { sleep: { seconds: 35 } }
          # A draining pod becomes unready within 2 s, which is less than drain_delay. `tidegate status` shows the
          # reason.
          readinessProbe:
            httpGet: { path: /readyz, port: admin }
            periodSeconds: 2
            failureThreshold: 1
          livenessProbe:
            httpGet: { path: /livez, port: admin }
            initialDelaySeconds: 10
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 3
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            # The Service maps ports below 1024, so the container needs no capabilities.
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
            # No CPU limit: a throttled node appears to have failed to its peers.
            limits: { memory: 1Gi }
          volumeMounts:
            - { name: config, mountPath: /etc/tidegate, readOnly: true }
            - { name: state, mountPath: /var/lib/tidegate }
      volumes:
        - name: config
          projected:
            defaultMode: 288           # 0440
            sources:
              - configMap: { name: tidegate }
              - secret: { name: tidegate }
  # Keeps the last good configuration, ACME certificates, bans and quota usage when a pod is replaced.
  volumeClaimTemplates:
    - metadata:
        name: state
        labels: { app.kubernetes.io/name: tidegate }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
