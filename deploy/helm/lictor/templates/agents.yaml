{{- $config := dict "default_intention_policy" .Values.defaultIntention }}
{{- $files := dict "agent.sh" (.Files.Get "files/agent.sh") "chart.json" (toJson $config) "values.json" (toJson (default dict .Values.agents.config)) }}
apiVersion: v1
kind: ConfigMap
metadata: {name: lictor-agent, namespace: {{ quote .Release.Namespace }}}
data: {{- toYaml $files | nindent 2 }}
---
{{- /* Until they are replaced, the agents' pods of 0.6.0 have a second container, which reads from Kubernetes. */}}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace "lictor-agent" | dig "spec" "template" "spec" "containers" list }}
{{- if gt (len $running) 1 }}
{{ include "lictor.clusterAccount" (list . "lictor-agent") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-agent}
rules:
  - {apiGroups: [""], resources: [pods, services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
{{- else }}
apiVersion: v1
kind: ServiceAccount
metadata: {name: lictor-agent, namespace: {{ quote .Release.Namespace }}}
{{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: lictor-agent, namespace: {{ quote .Release.Namespace }}}
spec:
  selector:
    matchLabels: {{ include "lictor.labels" "agent" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "agent" }}
      annotations: {{ merge (dict "lictor/files" (toJson $files | sha256sum) "kubectl.kubernetes.io/default-container" "agent") (default dict .Values.agents.podAnnotations) | toJson }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" .Values.agents | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
        seLinuxOptions: {type: spc_t} # SELinux keeps other containers from the node's folders
      serviceAccountName: lictor-agent
      automountServiceAccountToken: false
      initContainers:
        # The kubelet creates the node's folders for root.
        - name: folders
          image: {{ include "lictor.image" . }}
          workingDir: /
          command: [sh, -ec]
          args:
            - |
              chown 0 /var/lib/lictor-agent
              chmod 0700 /var/lib/lictor-agent
              chown 60087:60087 /var/lib/lictor-agent /run/lictor-mesh/agent
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/lictor-agent}
            - {name: sockets, mountPath: /run/lictor-mesh/agent}
      containers:
        - name: agent
          {{- include "lictor.container" . | nindent 10 }}
          command: [dumb-init, --single-child, --, sh, /chart/agent.sh]
          args:
            - -config-file=/chart/chart.json
            - -config-file=/chart/values.json
            - -bind=$(POD_IP)
            - -retry-join=lictor-server.{{ .Release.Namespace }}.svc
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            - {name: LICTOR_CONTROL_SOCKET, value: /run/lictor-mesh/agent/socket}
          ports:
            - {name: https, containerPort: 8501}
          {{- include "lictor.probes" . | nindent 10 }}
          resources: {{ toJson .Values.agents.resources }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/lictor-agent}
            - {name: sockets, mountPath: /run/lictor-mesh/agent}
            - {name: chart, mountPath: /chart}
            - {name: enrollment, mountPath: /enrollment}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: state, hostPath: {path: /var/lib/lictor-agent, type: DirectoryOrCreate}}
        - {name: sockets, hostPath: {path: /run/lictor-mesh/agent, type: DirectoryOrCreate}}
        - {name: chart, configMap: {name: lictor-agent}}
        - {name: enrollment, secret: {secretName: lictor-agent, optional: true, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
