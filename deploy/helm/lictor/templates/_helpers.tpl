{{/* The labels that select one component, whose name is the argument. */}}
{{- define "lictor.labels" -}}
{app.kubernetes.io/name: lictor, app.kubernetes.io/component: {{ . }}}
{{- end }}

{{- define "lictor.image" -}}
{{ required "set the value image to Lictor's container image" .Values.image | quote }}
{{- end }}

{{/* What all pods have. Service links would set variables such as LICTOR_PORT. */}}
{{- define "lictor.pod" -}}
enableServiceLinks: false
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Where a pod runs, and with what priority. The argument is a component's values, such as .Values.agents. */}}
{{- define "lictor.placement" -}}
nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") (default dict .nodeSelector) | toJson }}
{{- range $key, $value := pick . "tolerations" "affinity" "priorityClassName" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{/* The pod's half of the profile "restricted". The argument is the user ID. */}}
{{- define "lictor.user" -}}
securityContext:
  runAsNonRoot: true
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  fsGroup: {{ . }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The image, and the container's half of the profile "restricted". */}}
{{- define "lictor.container" -}}
image: {{ include "lictor.image" . }}
workingDir: /
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* Variables for reaching a ready server. The argument is the root and a folder with the files token and ca.pem. */}}
{{- define "lictor.client" -}}
{{- $root := index . 0 -}}
- {name: LICTOR_HTTP_ADDR, value: "https://lictor.{{ $root.Release.Namespace }}.svc:8501"}
- {name: LICTOR_TLS_SERVER_NAME, value: server.{{ $root.Values.datacenter }}.consul}
- {name: LICTOR_CACERT, value: {{ index . 1 }}/ca.pem}
- {name: LICTOR_HTTP_TOKEN_FILE, value: {{ index . 1 }}/token}
{{- end }}

{{/* No agent is ready without a leader, so liveness asks only whether the agent answers. The start may wait for secrets. */}}
{{- define "lictor.probes" -}}
startupProbe:
  httpGet: {scheme: HTTPS, port: 8501, path: "/v1/status/leader?stale"}
  periodSeconds: 1
  timeoutSeconds: 5
  failureThreshold: 3600
livenessProbe:
  httpGet: {scheme: HTTPS, port: 8501, path: "/v1/status/leader?stale"}
  timeoutSeconds: 10
  failureThreshold: 12
readinessProbe:
  httpGet: {scheme: HTTPS, port: 8501, path: /v1/lictor/ready}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 2
{{- end }}

{{/* A service account, bound to the ClusterRole of the same name. The argument is the root and that name. */}}
{{- define "lictor.clusterAccount" -}}
{{- $name := index . 1 -}}
apiVersion: v1
kind: ServiceAccount
metadata: {name: {{ $name }}, namespace: {{ quote (index . 0).Release.Namespace }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: {{ $name }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote (index . 0).Release.Namespace }}}
{{- end }}
