# The catalog sync: see docs/guides/kubernetes-sync.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - namespace.yaml
  - rbac.yaml
  - deployment.yaml
images:
  # Build it from the Dockerfile, and name your registry here.
  - name: lictor
    newName: registry.example.com/lictor
    newTag: 0.6.0
configMapGenerator:
  - name: lictor-sync
    namespace: lictor
    literals:
      - CONSUL_HTTP_ADDR=https://lictor.example.com:8501
      # For a private CA, which the Secret lictor-sync then has as ca.pem:
      # - CONSUL_CACERT=/etc/lictor-sync/ca.pem
