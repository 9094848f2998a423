apiVersion: v1
kind: ServiceAccount
metadata:
  name: lictor-sync
  namespace: lictor
---
# From Kubernetes to the catalog. It only reads.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lictor-sync
rules:
  - apiGroups: [""]
    resources: [services, nodes] # nodes: the addresses of NodePort Services
    verbs: [list, watch]
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [namespaces]
    resourceNames: [kube-system] # its UID identifies the cluster
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: lictor-sync
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: lictor-sync
subjects:
  - kind: ServiceAccount
    name: lictor-sync
    namespace: lictor
---
# From the catalog to Kubernetes. This and its binding belong in -k8s-write-namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lictor-sync
  namespace: lictor
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [create, patch, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: lictor-sync
  namespace: lictor
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: lictor-sync
subjects:
  - kind: ServiceAccount
    name: lictor-sync
    namespace: lictor
