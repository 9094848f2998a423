{{/* The affinity that keeps the servers apart. */}}
{{- define "lictor.serversApart" -}}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - weight: 100
        podAffinityTerm:
          topologyKey: {{ . }}
          labelSelector:
            matchLabels: {{ include "lictor.labels" "server" }}
      {{- end }}
{{- end }}
