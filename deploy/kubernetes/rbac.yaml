# Lets the pods discover backends in their own namespace. For another namespace, create the Role and the RoleBinding
# there, and add the service account's `namespace` to the subject.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
rules:
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  # Translates the port number of a Service to the port of its pods.
  - { apiGroups: [""], resources: [services], verbs: [get] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: tidegate
  labels: { app.kubernetes.io/name: tidegate }
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: tidegate }
subjects:
  - { kind: ServiceAccount, name: tidegate }
