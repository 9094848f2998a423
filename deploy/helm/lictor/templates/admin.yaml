{{/* What the set-up makes in the cluster. cli/image/chart/ reads these settings. */}}
{{- define "lictor.setup" }}
init:
  - -datacenter={{ .Values.datacenter }}
  {{- range until (int .Values.servers.count) }}
  - -server=lictor-server-{{ . }}=lictor-server-{{ . }}.lictor-server.{{ $.Release.Namespace }}.svc
  {{- end }}
group:
  NamePrefix: k8s-
  MaxHosts: 10000
  RemoveAfter: 1h
  Addresses: ["lictor.{{ .Release.Namespace }}.svc:8300"]
authMethod:
  Name: pods
  Type: kubernetes
  MaxTokenTTL: 1h0m0s
  Config:
    Audiences: [lictor]
    NodeServiceAccount: {{ .Release.Namespace }}/lictor-proxy
bindingRules:
  - BindName: ${serviceaccount.name}--${serviceaccount.namespace}
    Selector: serviceaccount.namespace not matches "--|-sidecar-proxy$"
  {{- range $name, $namespace := .Values.names }}
  - BindName: {{ quote $name }}
    Selector: serviceaccount.namespace == {{ quote $namespace }} and serviceaccount.name == {{ quote $name }}
  {{- end }}
tokens:
  lictor-pod-mesh: |
    service "lictor-pod-mesh" { policy = "write" }
    service_prefix "" { policy = "read" }
    node_prefix "" { policy = "read" }
  lictor-metrics: |-
    agent_prefix "" { policy = "read" }
    service_prefix "" { policy = "read" intentions = "deny" }
  {{- if .Values.sync.enabled }}
  lictor-catalog-sync: |
    node "k8s-sync" { policy = "write" }
    service_prefix "" { policy = "write" }
    key_prefix "lictor/sync/" { policy = "write" }
    session_prefix "" { policy = "write" }
  {{- else }}
  lictor-catalog-sync: ""
  {{- end }}
{{- end }}
{{- $settings := include "lictor.setup" . | fromYaml | toJson }}
apiVersion: v1
kind: ConfigMap
metadata: {name: lictor-admin, namespace: {{ quote .Release.Namespace }}}
data:
  setup.json: {{ quote $settings }}
---
{{ include "lictor.clusterAccount" (list . "lictor-admin") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-admin}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]} # to find the pods of the mesh
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lictor-admin, namespace: {{ quote .Release.Namespace }}}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [create]}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [lictor-management, lictor-agent, lictor-pod-mesh, lictor-metrics, lictor-catalog-sync]
    verbs: [get, update, patch]
  - {apiGroups: [""], resources: [secrets], resourceNames: [lictor-reviewer], verbs: [get]}
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list, patch]} # annotations
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lictor-admin, namespace: {{ quote .Release.Namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lictor-admin}
subjects:
  - {kind: ServiceAccount, name: lictor-admin, namespace: {{ quote .Release.Namespace }}}
---
# The servers verify the pods' tokens with this account.
{{ include "lictor.clusterAccount" (list . "lictor-reviewer") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-reviewer}
rules:
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
  - {apiGroups: [""], resources: [serviceaccounts, pods], verbs: [get]}
---
# Kubernetes fills this Secret.
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata:
  name: lictor-reviewer
  namespace: {{ quote .Release.Namespace }}
  annotations: {kubernetes.io/service-account.name: lictor-reviewer}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: lictor-admin, namespace: {{ quote .Release.Namespace }}}
spec:
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ include "lictor.labels" "admin" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "admin" }}
      annotations: {{ merge (dict "lictor/files" (sha256sum $settings)) (default dict .Values.admin.podAnnotations) | toJson }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" .Values.admin | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
      serviceAccountName: lictor-admin
      containers:
        - name: admin
          image: {{ include "lictor.image" . }}
          workingDir: /
          # /tmp must take a snapshot, and an emptyDir would stop `kubectl drain`. So the root is writable.
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          command: [dumb-init, --, python3, -m, lictor.cli.image.chart, /chart/setup.json]
          env:
            {{- include "lictor.client" (list . "/dev/shm") | nindent 12 }}
            - {name: TMPDIR, value: /dev/shm} # keeps the keys of `lictor init` off the disk
            # Without a leader no server is ready, so the doctor needs their own names.
            - name: LICTOR_SERVER_ADDRS
              value: >-
                https://lictor.{{ .Release.Namespace }}.svc:8501
                {{- range until (int .Values.servers.count) }}
                https://lictor-server-{{ . }}.lictor-server.{{ $.Release.Namespace }}.svc:8501
                {{- end }}
          readinessProbe:
            exec: {command: [test, -e, /dev/shm/ready]}
            periodSeconds: 3
            timeoutSeconds: 5
          resources:
            requests: {cpu: 10m, memory: 64Mi}
          volumeMounts:
            - {name: chart, mountPath: /chart}
      volumes:
        - {name: chart, configMap: {name: lictor-admin}}
