# Refuses `helm uninstall` while pods of the mesh run. Helm's error has only this name, so the name says what to do.
apiVersion: batch/v1
kind: Job
metadata:
  name: lictor-take-all-pods-out-of-the-mesh-first
  namespace: {{ quote .Release.Namespace }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels: {{ include "lictor.labels" "uninstall" }}
      annotations: {{ toJson (default dict .Values.admin.podAnnotations) }}
    spec:
      {{- include "lictor.pod" . | nindent 6 }}
      {{- include "lictor.placement" .Values.admin | nindent 6 }}
      {{- include "lictor.user" 60087 | nindent 6 }}
      serviceAccountName: lictor-admin
      restartPolicy: Never
      containers:
        - name: check
          {{- include "lictor.container" . | nindent 10 }}
          command: [python3, -m, lictor.cli.image.chart.uninstall]
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests: {cpu: 10m, memory: 64Mi}
