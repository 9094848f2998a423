{{- $ready := lookup "apps/v1" "StatefulSet" .Release.Namespace "lictor-server" | dig "status" "readyReplicas" 0 }}
{{- if gt (int $ready) (int .Values.servers.count) }}
{{- fail (include "lictor.quorumRefusal" .) }}
{{- end }}
{{- $config := dict "default_intention_policy" .Values.defaultIntention }}
{{- if .Values.sync.enabled }}
{{- $_ := set $config "addresses" (dict "dns" "0.0.0.0") }}
{{- end }}
{{- $files := dict "server.sh" (.Files.Get "files/server.sh") "chart.json" (toJson $config) "values.json" (toJson (default dict .Values.servers.config)) }}
apiVersion: v1
kind: ConfigMap
metadata: {name: lictor-server, namespace: {{ quote .Release.Namespace }}}
data: {{- toYaml $files | nindent 2 }}
---
# The servers join each other by this name, before any is ready.
apiVersion: v1
kind: Service
metadata: {name: lictor-server, namespace: {{ quote .Release.Namespace }}}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{ include "lictor.labels" "server" }}
  ports:
    - {name: gossip, port: 8301}
---
apiVersion: v1
kind: Service
metadata:
  name: lictor
  namespace: {{ quote .Release.Namespace }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{ include "lictor.labels" "server" }}
  ports:
    - {name: https, port: 8501}
    - {name: server, port: 8300}
    - {name: gossip, port: 8301}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: lictor-server, namespace: {{ quote .Release.Namespace }}}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "lictor.labels" "server" }}
---
# A rollback and `helm template` skip the check at the top of this template, so the API server repeats it.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: lictor-quorum}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], resourceNames: [lictor-server], operations: [UPDATE]}
  validations:
    - expression: >-
        object.spec.replicas >= oldObject.spec.replicas ||
        object.spec.replicas >= oldObject.?status.?readyReplicas.orValue(0)
      message: {{ include "lictor.quorumRefusal" . | quote }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: lictor-quorum}
spec:
  policyName: lictor-quorum
  validationActions: [Deny]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: lictor-server, namespace: {{ quote .Release.Namespace }}}
spec:
  serviceName: lictor-server
  replicas: {{ .Values.servers.count }}
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "lictor.labels" "server" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "server" }}
      annotations: {{ merge (dict "lictor/files" (toJson $files | sha256sum)) (default dict .Values.servers.podAnnotations) | toJson }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" (merge (deepCopy .Values.servers) (include "lictor.serversApart" . | fromYaml)) | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: server
          {{- include "lictor.container" . | nindent 10 }}
          command: [dumb-init, --single-child, --, sh, /chart/server.sh]
          args:
            - -config-file=/chart/chart.json
            - -config-file=/chart/values.json
            - -bind=$(POD_IP)
            - -node-meta=kubernetes-node:$(NODE_NAME)
            - -retry-join=lictor-server.{{ .Release.Namespace }}.svc
          env:
            - {name: TMPDIR, value: /dev/shm} # an emptyDir would stop `kubectl drain`
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            {{- include "lictor.client" (list . "/management") | nindent 12 }}
          ports:
            - {name: https, containerPort: 8501}
          {{- include "lictor.probes" . | nindent 10 }}
          # The Service needs a moment to stop sending new connections here.
          lifecycle:
            preStop: {exec: {command: [sleep, "2"]}}
          resources: {{ toJson .Values.servers.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: chart, mountPath: /chart}
            - {name: management, mountPath: /management}
      volumes:
        - {name: chart, configMap: {name: lictor-server}}
        # A server with data starts without this Secret.
        - {name: management, secret: {secretName: lictor-management, optional: true, defaultMode: 0440}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.servers.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.servers.storage }}}
