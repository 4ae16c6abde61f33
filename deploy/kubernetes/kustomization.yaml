# Run `kubectl apply --server-side --force-conflicts -k deploy/kubernetes`,
# or list this directory under `resources` in your own overlay.

apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - config.yaml
  - rbac.yaml
  - services.yaml
  - statefulset.yaml
  - disruption-budget.yaml
images:
  - name: tidegate
    newName: registry.example.com/tidegate      # your registry
    newTag: "0.9.0-dev"
