{{- define "lictor.quorumRefusal" -}}
a lower servers.count could cost the quorum: first run `lictor host remove` for the servers with the highest numbers
{{- end }}

{{/* One character for each node that can take a server. A cordoned or failed node counts, because it returns. */}}
{{- define "lictor.serverNodes" -}}
{{- $servers := .Values.servers }}
{{- $selector := merge (dict "kubernetes.io/os" "linux") (default dict $servers.nodeSelector) }}
{{- range $node := lookup "v1" "Node" "" "" | dig "items" list }}
  {{- $fits := true }}
  {{- range $label, $value := $selector }}
    {{- $fits = and $fits (eq $value (dig "metadata" "labels" $label "" $node)) }}
  {{- end }}
  {{- range $taint := dig "spec" "taints" list $node }}
    {{- $isTolerated := or (eq $taint.effect "PreferNoSchedule") (hasPrefix "node.kubernetes.io/" $taint.key) }}
    {{- range $servers.tolerations }}
      {{- $hasKey := eq (default $taint.key .key) $taint.key }}
      {{- $hasEffect := eq (default $taint.effect .effect) $taint.effect }}
      {{- $hasValue := or (eq (default "" .operator) "Exists") (eq (default "" .value) (default "" $taint.value)) }}
      {{- $isTolerated = or $isTolerated (and $hasKey $hasEffect $hasValue) }}
    {{- end }}
    {{- $fits = and $fits $isTolerated }}
  {{- end }}
  {{- if $fits }}x{{ end }}
{{- end }}
{{- end }}

{{/* "true" if each server must have a node of its own. A rule that cannot be met would leave a server pending. */}}
{{- define "lictor.separateNodes" -}}
{{- $servers := .Values.servers }}
{{- if kindIs "bool" $servers.separateNodes }}
  {{- $servers.separateNodes }}
{{- else if not (dig "affinity" "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" nil $servers) }}
  {{- /* Servers that already share a node may have volumes that cannot leave it. */}}
  {{- $taken := list }}
  {{- range lookup "v1" "Pod" .Release.Namespace "" | dig "items" list }}
    {{- if and .spec.nodeName (hasPrefix "lictor-server-" .metadata.name) }}
      {{- $taken = append $taken .spec.nodeName }}
    {{- end }}
  {{- end }}
  {{- and (eq (len $taken) (len (uniq $taken))) (ge (len (include "lictor.serverNodes" .)) (int $servers.count)) }}
{{- end }}
{{- end }}

{{/* The affinity that keeps the servers apart. */}}
{{- define "lictor.serversApart" -}}
affinity:
  podAntiAffinity:
    {{- if eq (include "lictor.separateNodes" .) "true" }}
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{ include "lictor.labels" "server" }}
    {{- end }}
    preferredDuringSchedulingIgnoredDuringExecution:
      {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
      - weight: 100
        podAffinityTerm:
          topologyKey: {{ . }}
          labelSelector:
            matchLabels: {{ include "lictor.labels" "server" }}
      {{- end }}
{{- end }}
