# Lictor's container image, with its tag or digest. Required.
image: ""
# The names of Secrets for pulling the image.
imagePullSecrets: []

# Fixed at the first installation.
datacenter: dc1

servers:
  count: 3
  # Each server's volume. An empty class is the cluster's default.
  storage: 10Gi
  storageClass: ""
  # Whether a server waits for a node without another server: true, false, or auto, which is true if Helm finds enough nodes.
  separateNodes: auto
  resources:
    requests: {cpu: 250m, memory: 256Mi}
  # More settings, as in an agent's JSON file. Keep secrets out of them.
  config: {}
  priorityClassName: lictor-cluster
  tolerations: []
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}

# The agent on each node. The node's proxy takes the same priority, tolerations, node selector and affinity.
agents:
  resources:
    requests: {cpu: 50m, memory: 128Mi}
  config: {}
  priorityClassName: lictor-node
  tolerations:
    - operator: Exists
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}

# The proxy on each node, which carries the calls of the node's pods.
proxy:
  resources:
    requests: {cpu: 100m, memory: 256Mi}
  podAnnotations: {}

# The webhook, which puts new pods into the mesh.
webhook:
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  priorityClassName: lictor-cluster
  tolerations: []
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}

# The pod that sets the cluster up, and in which you run commands.
admin:
  priorityClassName: ""
  tolerations: []
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}

# The Service "lictor", by which hosts and HTTPS clients reach the servers.
service:
  type: ClusterIP
  annotations: {}

# What happens to a call that no intention covers: allow or deny.
defaultIntention: allow

# A pod's service name is ACCOUNT--NAMESPACE. With {web: shop}, the account web of the namespace shop is the service web.
names: {}

# The catalog sync.
sync:
  enabled: false
  # More flags of `lictor sync kubernetes`.
  args: []
  priorityClassName: ""
  tolerations: []
  nodeSelector: {}
  affinity: {}
  podAnnotations: {}
