{{- if .Values.sync.enabled }}
{{ include "lictor.clusterAccount" (list . "lictor-catalog-sync") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-catalog-sync}
rules:
  - {apiGroups: [""], resources: [services, nodes], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
  - {apiGroups: [""], resources: [namespaces], resourceNames: [kube-system], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lictor-catalog-sync, namespace: {{ quote .Release.Namespace }}}
rules:
  - {apiGroups: [""], resources: [services], verbs: [create, patch, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lictor-catalog-sync, namespace: {{ quote .Release.Namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lictor-catalog-sync}
subjects:
  - {kind: ServiceAccount, name: lictor-catalog-sync, namespace: {{ quote .Release.Namespace }}}
---
# The Services that the sync creates are aliases for names under "consul", which CoreDNS can forward to this Service.
apiVersion: v1
kind: Service
metadata: {name: lictor-dns, namespace: {{ quote .Release.Namespace }}}
spec:
  selector: {{ include "lictor.labels" "server" }}
  ports:
    - {name: udp, port: 53, targetPort: 8600, protocol: UDP}
    - {name: tcp, port: 53, targetPort: 8600}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: lictor-catalog-sync, namespace: {{ quote .Release.Namespace }}}
spec:
  replicas: 2 # one works, and the other waits for its lock
  selector:
    matchLabels: {{ include "lictor.labels" "catalog-sync" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "catalog-sync" }}
      annotations: {{ toJson (default dict .Values.sync.podAnnotations) }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" .Values.sync | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
      serviceAccountName: lictor-catalog-sync
      containers:
        - name: sync
          {{- include "lictor.container" . | nindent 10 }}
          command: [dumb-init, --, sh, -c, 'until [ -s /credentials/token ]; do sleep 1; done; exec lictor sync kubernetes "$@"', sh]
          args:
            - -deny-k8s-namespace=kube-system
            - -deny-k8s-namespace=kube-public
            - -deny-k8s-namespace={{ .Release.Namespace }}
            {{- /* The sync refuses a repeated flag, so sync.args replace these defaults. */}}
            {{- $given := list }}
            {{- range .Values.sync.args }}
            {{- $given = append $given (regexFind "^-+[^=]+" (toString .) | trimAll "-") }}
            {{- end }}
            {{- range list (print "k8s-write-namespace=" .Release.Namespace) "add-k8s-namespace-suffix" "node-port-sync-type=ExternalFirst" "critical-after=2m" "listen=:8080" }}
            {{- if not (has (regexFind "^[^=]+" .) $given) }}
            - -{{ . }}
            {{- end }}
            {{- end }}
            {{- range .Values.sync.args }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: HOME, value: /nonexistent}
            {{- include "lictor.client" (list . "/credentials") | nindent 12 }}
          readinessProbe:
            httpGet: {path: /ready, port: 8080}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            requests: {cpu: 50m, memory: 256Mi}
          volumeMounts:
            - {name: credentials, mountPath: /credentials}
      volumes:
        - {name: credentials, secret: {secretName: lictor-catalog-sync, optional: true, defaultMode: 0440}}
{{- end }}
