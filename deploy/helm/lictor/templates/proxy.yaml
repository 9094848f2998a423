{{ include "lictor.clusterAccount" (list . "lictor-proxy") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-proxy}
rules:
  - {apiGroups: [""], resources: [pods, services, namespaces], verbs: [list, watch]}
  - {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch]}
---
{{- /* An unprivileged container. The argument is the root and its user, to which the proxy gives a socket. */}}
{{- define "lictor.beside-proxy" -}}
image: {{ include "lictor.image" (index . 0) }}
workingDir: /
securityContext:
  runAsNonRoot: true
  runAsUser: {{ index . 1 }}
  runAsGroup: {{ index . 1 }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: lictor-proxy, namespace: {{ quote .Release.Namespace }}}
spec:
  # A node's next pod takes the listeners over, and only then is the former pod stopped.
  updateStrategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{ include "lictor.labels" "proxy" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "proxy" }}
      annotations: {{ merge (dict "kubectl.kubernetes.io/default-container" "proxy") (default dict .Values.proxy.podAnnotations) | toJson }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" .Values.agents | nindent 6 }}
      serviceAccountName: lictor-proxy
      automountServiceAccountToken: false # only the sync gets tokens
      hostPID: true # a pod's network is found by its processes
      terminationGracePeriodSeconds: 70 # 15 s for the next pod to start, and 45 s for open connections
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        seLinuxOptions: {type: spc_t} # SELinux keeps other containers from the node's folders and processes
      initContainers:
        # The kubelet creates the node's folders for root.
        - name: folders
          image: {{ include "lictor.image" . }}
          workingDir: /
          command: [chown, "60088:60088", /run/lictor-mesh/sync]
          securityContext:
            runAsUser: 0
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL], add: [CHOWN]}
          volumeMounts:
            - {name: table, mountPath: /run/lictor-mesh/sync}
      containers:
        # Enters the pods' networks. Its children, which carry the calls, have no privileges.
        - name: proxy
          image: {{ include "lictor.image" . }}
          workingDir: /
          command: [python3, -m, lictor.connect.units.pod_parent, /run/lictor-proxy, /run/lictor-mesh/proxy]
          securityContext:
            runAsUser: 0
            runAsGroup: 0
            appArmorProfile: {type: Unconfined} # the default profile hides the node's processes
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
              add: [CHOWN, DAC_OVERRIDE, KILL, NET_ADMIN, SETGID, SETUID, SYS_ADMIN, SYS_PTRACE]
          lifecycle: &linger
            preStop: {sleep: {seconds: 15}}
          resources: {{ toJson .Values.proxy.resources }}
          volumeMounts:
            - {name: shared, mountPath: /run/lictor-proxy}
            - {name: succession, mountPath: /run/lictor-mesh/proxy}
            - {name: agent, mountPath: /run/lictor-mesh/agent, readOnly: true}
            - {name: tmp, mountPath: /tmp}
        # Tells the proxy about the pods and Services of the mesh.
        - name: sync
          {{- include "lictor.beside-proxy" (list . 60088) | nindent 10 }}
          command: [lictor, sync, pods]
          args:
            - -node=$(NODE_NAME)
            - -listen=:8080
            {{- range $name, $namespace := .Values.names }}
            - {{ printf "-name=%s=%s" $name $namespace | quote }}
            {{- end }}
          env:
            - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: HOME, value: /nonexistent}
            - {name: LICTOR_HTTP_ADDR, value: "unix:///run/lictor-mesh/agent/socket.http"}
            - {name: LICTOR_HTTP_TOKEN_FILE, value: /credentials/token}
          ports:
            - {name: metrics, containerPort: 8080}
          readinessProbe:
            httpGet: {port: 8080, path: /ready}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle: *linger
          resources:
            requests: {cpu: 100m, memory: 96Mi} # callers learn from it that a pod is stopping
          volumeMounts:
            - {name: shared, mountPath: /run/lictor-proxy, readOnly: true}
            - {name: agent, mountPath: /run/lictor-mesh/agent, readOnly: true}
            - {name: table, mountPath: /run/lictor-mesh/sync}
            - {name: token, mountPath: /credentials}
            - {name: login, mountPath: /run/login}
            - {name: kubernetes, mountPath: /var/run/secrets/kubernetes.io/serviceaccount}
            - {name: sync-tmp, mountPath: /tmp}
        # Runs the kubelet's probes of the pods, also while the other two containers are down.
        - name: probes
          {{- include "lictor.beside-proxy" (list . 60089) | nindent 10 }}
          command: [python3, -m, lictor.run.pod.relay, /run/lictor-proxy]
          lifecycle: *linger
          resources:
            requests: {cpu: 50m, memory: 48Mi} # a late answer fails a probe
          volumeMounts:
            - {name: shared, mountPath: /run/lictor-proxy, readOnly: true}
      volumes:
        - {name: shared, emptyDir: {medium: Memory}}
        - {name: tmp, emptyDir: {medium: Memory}}
        - {name: sync-tmp, emptyDir: {medium: Memory}}
        - {name: succession, hostPath: {path: /run/lictor-mesh/proxy, type: DirectoryOrCreate}}
        - {name: agent, hostPath: {path: /run/lictor-mesh/agent, type: DirectoryOrCreate}}
        - {name: table, hostPath: {path: /run/lictor-mesh/sync, type: DirectoryOrCreate}} # for sidecars of 0.6.0
        - {name: token, secret: {secretName: lictor-pod-mesh, optional: true}}
        - name: login
          projected:
            sources:
              - serviceAccountToken: {path: token, audience: lictor, expirationSeconds: 3600}
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3600}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
              - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
