{{- $previous := dig "data" dict (lookup "v1" "ConfigMap" .Release.Namespace (include "quipu.name" .)) }}
{{- $location := include "quipu.location" . }}
{{- $history := append (get $previous "history" | splitList " ") $location | compact | uniq }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
  # Like the data, it outlives the release.
  annotations:
    helm.sh/resource-policy: keep
data:
  # The next upgrade or installation compares these with its own values. The history lists every location so far.
  location: {{ quote $location }}
  history: {{ join " " $history | quote }}
  replicas: {{ quote .Values.replicas }}
  {{- if eq .Values.store "raft" }}
  {{- $join := list }}
  {{- range until (int .Values.replicas) }}
  {{- $join = append $join (printf "%s-%d.%s:7400" (include "quipu.name" $) . (include "quipu.podDomain" $)) }}
  {{- end }}
  directory: {{ quote .Values.storage.directory }}
  # A pod reads the following when it starts, so changing them restarts no pod.
  join: {{ join "," $join | quote }}
  # A node creates a cluster only if it has the lowest name and every other node confirms that it has none. A pod that has
  # lost its volume therefore rejoins, or waits until it can.
  bootstrap: {{ quote .Values.bootstrap }}
  {{- end }}
