{{- $config := dict "default_intention_policy" .Values.defaultIntention }}
{{- $files := dict "agent.sh" (.Files.Get "files/agent.sh") "chart.json" (toJson $config) "values.json" (toJson (default dict .Values.agents.config)) }}
apiVersion: v1
kind: ConfigMap
metadata: {name: lictor-agent}
data: {{- toYaml $files | nindent 2 }}
---
{{ include "lictor.clusterAccount" (list . "lictor-agent") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-agent}
rules:
  - {apiGroups: [""], resources: [pods, services], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: lictor-agent}
spec:
  selector:
    matchLabels: {{ include "lictor.labels" "agent" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "agent" }}
      annotations:
        lictor/files: {{ toJson $files | sha256sum | quote }}
        kubectl.kubernetes.io/default-container: agent
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
        seLinuxOptions: {type: spc_t} # SELinux keeps other containers from the node's folders
      serviceAccountName: lictor-agent
      tolerations:
        - operator: Exists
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
              chown 60087:60087 /var/lib/lictor-agent /run/lictor-mesh/agent /run/lictor-mesh/sync
          securityContext:
            runAsNonRoot: false
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN]}
          volumeMounts:
            - {name: state, mountPath: /var/lib/lictor-agent}
            - {name: sockets, mountPath: /run/lictor-mesh/agent}
            - {name: table, mountPath: /run/lictor-mesh/sync}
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
          {{- include "lictor.probes" . | nindent 10 }}
          resources: {{ toJson .Values.agents.resources }}
          volumeMounts:
            - {name: state, mountPath: /var/lib/lictor-agent}
            - {name: sockets, mountPath: /run/lictor-mesh/agent}
            - {name: chart, mountPath: /chart}
            - {name: enrollment, mountPath: /enrollment}
            - {name: tmp, mountPath: /tmp}
        # Tells this node's sidecars about the pods and Services of the mesh.
        - name: sync
          {{- include "lictor.container" . | nindent 10 }}
          command: [lictor, sync, pods]
          args:
            - -node=$(NODE_NAME)
            - -listen=:8080
            {{- range $name, $namespace := .Values.names }}
            - {{ printf "-name=%s=%s" $name $namespace | quote }}
            {{- end }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: LICTOR_HTTP_ADDR, value: "unix:///run/lictor-mesh/agent/socket.http"}
            - {name: LICTOR_HTTP_TOKEN_FILE, value: /credentials/token}
          readinessProbe:
            httpGet: {port: 8080, path: /ready}
            periodSeconds: 2
            timeoutSeconds: 5
          resources:
            requests: {cpu: 100m, memory: 96Mi} # callers learn from it that a pod is stopping
          volumeMounts:
            - {name: sockets, mountPath: /run/lictor-mesh/agent, readOnly: true}
            - {name: table, mountPath: /run/lictor-mesh/sync}
            - {name: token, mountPath: /credentials}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: state, hostPath: {path: /var/lib/lictor-agent, type: DirectoryOrCreate}}
        - {name: sockets, hostPath: {path: /run/lictor-mesh/agent, type: DirectoryOrCreate}}
        - {name: table, hostPath: {path: /run/lictor-mesh/sync, type: DirectoryOrCreate}}
        - {name: chart, configMap: {name: lictor-agent}}
        - {name: enrollment, secret: {secretName: lictor-agent, optional: true, defaultMode: 0440}}
        - {name: token, secret: {secretName: lictor-pod-mesh, optional: true, defaultMode: 0440}}
        - {name: tmp, emptyDir: {}}
---
# `lictor connect inject` reads the sidecars' image from here.
apiVersion: v1
kind: ConfigMap
metadata: {name: lictor}
data:
  image: {{ include "lictor.image" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lictor-image}
rules:
  - {apiGroups: [""], resources: [configmaps], resourceNames: [lictor], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lictor-image}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lictor-image}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:authenticated"}
