{{- $exempt := list "kube-system" .Release.Namespace | uniq | toJson }}
{{- /* The spellings of true that an annotation may have. */}}
{{- $true := "['1', 't', 'T', 'true', 'True', 'TRUE']" }}
{{ include "lictor.clusterAccount" (list . "lictor-webhook") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: lictor-webhook}
rules:
  # A pod's protocol comes from its namespace, and its name from its account or its owners.
  - {apiGroups: [""], resources: [namespaces, serviceaccounts, replicationcontrollers], verbs: [get]}
  - {apiGroups: [apps], resources: [replicasets, deployments, statefulsets, daemonsets], verbs: [get]}
  - {apiGroups: [batch], resources: [jobs, cronjobs], verbs: [get]}
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [lictor-webhook]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lictor-webhook, namespace: {{ quote .Release.Namespace }}}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [lictor-webhook], verbs: [get, update]}
  - {apiGroups: [""], resources: [secrets], verbs: [create]} # Kubernetes cannot limit this verb to a name
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lictor-webhook, namespace: {{ quote .Release.Namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lictor-webhook}
subjects:
  - {kind: ServiceAccount, name: lictor-webhook, namespace: {{ quote .Release.Namespace }}}
---
apiVersion: v1
kind: Service
metadata: {name: lictor-webhook, namespace: {{ quote .Release.Namespace }}}
spec:
  selector: {{ include "lictor.labels" "webhook" }}
  ports:
    - {name: https, port: 443, targetPort: 8443}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: lictor-webhook, namespace: {{ quote .Release.Namespace }}}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ include "lictor.labels" "webhook" }}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: lictor-webhook, namespace: {{ quote .Release.Namespace }}}
spec:
  replicas: 2
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{ include "lictor.labels" "webhook" }}
  template:
    metadata:
      labels: {{ include "lictor.labels" "webhook" }}
      {{- with .Values.webhook.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" .Values.webhook | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
      serviceAccountName: lictor-webhook
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: DoNotSchedule
          nodeTaintsPolicy: Honor
          matchLabelKeys: [pod-template-hash]
          labelSelector:
            matchLabels: {{ include "lictor.labels" "webhook" }}
      containers:
        - name: webhook
          {{- include "lictor.container" . | nindent 10 }}
          command: [python3, -m, lictor.sync.pods.webhook]
          args:
            - {{ include "lictor.image" . }}
          ports:
            - {name: https, containerPort: 8443}
          startupProbe:
            httpGet: {scheme: HTTPS, port: 8443, path: /live}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          livenessProbe:
            httpGet: {scheme: HTTPS, port: 8443, path: /live}
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: 8443, path: /ready}
            periodSeconds: 3
            timeoutSeconds: 5
          lifecycle:
            preStop: {sleep: {seconds: 5}} # until no API server calls this replica
          resources: {{ toJson .Values.webhook.resources }}
---
# The webhook fills in caBundle. The two entries never match the same pod.
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: lictor-webhook}
webhooks:
  {{- range $name, $operator := dict "namespaces" "Exists" "pods" "DoesNotExist" }}
  - name: {{ $name }}.mesh.lictor
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Fail
    reinvocationPolicy: IfNeeded
    timeoutSeconds: 10
    clientConfig:
      service: {name: lictor-webhook, namespace: {{ quote $.Release.Namespace }}, path: /admit}
    rules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
    namespaceSelector:
      matchExpressions:
        - {key: kubernetes.io/metadata.name, operator: NotIn, values: {{ $exempt }}}
        - {key: lictor.mesh, operator: {{ $operator }}}
    matchConditions:
      {{- if eq $name "pods" }}
      - name: asks-for-the-mesh
        expression: >-
          object.metadata.?annotations.orValue({}).exists(key, key.startsWith('lictor.'))
          || 'lictor.mesh' in object.metadata.?labels.orValue({})
      {{- end }}
      - name: is-not-ignored
        expression: >-
          !(object.metadata.?annotations[?'lictor.ignore'].orValue('') in {{ $true }})
      - name: has-no-sidecar
        expression: >-
          !object.spec.?initContainers.orValue([]).exists(each, each.name == 'lictor-sidecar')
      - name: is-not-static # such a pod only mirrors a file on its node
        expression: >-
          !('kubernetes.io/config.mirror' in object.metadata.?annotations.orValue({}))
  {{- end }}
---
# Refuses a workload whose pods would not get the protection that it asks for.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: lictor-workloads}
spec:
  failurePolicy: Ignore # an expression fails only on an object that is not shaped like a workload
  matchConstraints:
    resourceRules:
      - {apiGroups: ["*"], apiVersions: ["*"], resources: ["*"], operations: [CREATE, UPDATE], scope: Namespaced}
    excludeResourceRules: # the frequent writes
      - {apiGroups: [""], apiVersions: ["*"], resources: [configmaps, endpoints, events, secrets], operations: ["*"]}
      - {apiGroups: [""], apiVersions: ["*"], resources: [pods], operations: [UPDATE]}
      - {apiGroups: [coordination.k8s.io, discovery.k8s.io, events.k8s.io], apiVersions: ["*"], resources: ["*"], operations: ["*"]}
  matchConditions:
    - name: has-pods
      expression: >-
        object.?spec.?template.?spec.?containers.hasValue()
        || object.?spec.?jobTemplate.?spec.?template.?spec.?containers.hasValue()
        || (request.kind.group == '' && request.kind.kind == 'Pod')
    - name: is-written-by-a-user
      expression: >-
        !has(object.metadata.deletionTimestamp)
        && !object.metadata.?ownerReferences.orValue([]).exists(each, each.?controller.orValue(false))
  variables:
    - name: job
      expression: object.spec.?jobTemplate.orValue(object)
    - name: pod
      expression: variables.job.spec.?template.orValue(object)
    - name: annotations # a custom resource may have nulls
      expression: >-
        variables.pod.?metadata.?annotations.orValue(null) == null ? {} : variables.pod.metadata.annotations
    - name: hasSidecar
      expression: >-
        variables.pod.spec.?initContainers.orValue(null) != null
        && variables.pod.spec.initContainers.exists(each, each.name == 'lictor-sidecar')
    - name: missing
      expression: >-
        (object.metadata.?annotations.orValue({}).map(key, key) + variables.job.?metadata.?annotations.orValue({}).map(key, key))
        .filter(key, key.startsWith('lictor.') && !(key in variables.annotations))
  validations:
    - expression: variables.hasSidecar || size(variables.missing) == 0
      messageExpression: >-
        'move the annotation ' + variables.missing[0] + ' to the pod template: Kubernetes does not copy it to the pods'
      message: "move the lictor.* annotations to the pod template: Kubernetes does not copy them to the pods"
    - expression: >-
        variables.hasSidecar || variables.pod == object || !('lictor.mesh' in object.metadata.?labels.orValue({}))
      message: "lictor.mesh is a label only on a namespace: make it an annotation of the pod template"
    - expression: >-
        variables.hasSidecar
        || !(request.namespace in {{ $exempt }})
        || !('lictor.mesh' in variables.annotations)
        || variables.annotations[?'lictor.ignore'].orValue('') in {{ $true }}
      message: "pods in kube-system and in Lictor's namespace cannot join the mesh: use another namespace, or remove lictor.mesh"
---
# Refuses a change that a running pod of the mesh would not follow.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: lictor-pods}
spec:
  failurePolicy: Fail
  matchConstraints:
    objectSelector:
      matchExpressions:
        - {key: lictor-mesh, operator: Exists}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [UPDATE]}
  matchConditions:
    - name: was-admitted
      expression: oldObject.spec.?initContainers.orValue([]).exists(each, each.name == 'lictor-init')
  variables:
    - {name: before, expression: "oldObject.metadata.?annotations.orValue({})"}
    - {name: after, expression: "object.metadata.?annotations.orValue({})"}
  validations:
    - expression: >-
        variables.before.all(key, !key.startsWith('lictor.') || variables.after[?key] == variables.before[?key])
        && variables.after.all(key, !key.startsWith('lictor.') || key in variables.before)
      message: "a pod's lictor.* annotations are read only at its creation: change its template, or create it again"
    - expression: object.metadata.?labels[?'lictor-mesh'].orValue('') == 'true'
      message: "a pod of the mesh must keep the label lictor-mesh"
{{- range list "lictor-workloads" "lictor-pods" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: {{ . }}}
spec: {policyName: {{ . }}, validationActions: [Deny]}
{{- end }}
