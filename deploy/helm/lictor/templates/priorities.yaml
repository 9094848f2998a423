# Some clusters, such as GKE, admit Kubernetes' own classes only in kube-system.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: lictor-node}
value: 1000000000
description: Lictor's agent and proxy, without which no pod of the mesh works on a node.
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: lictor-cluster}
value: 900000000
description: Lictor's servers and webhook, without which no new pod joins the mesh.
