{{- $previous := dig "data" dict (lookup "v1" "ConfigMap" .Release.Namespace (include "quipu.name" .)) }}
{{- $location := include "quipu.location" . }}
{{- $history := append (get $previous "history" | splitList " ") $location | compact | uniq }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
  # It describes the data, which neither a rollback nor an uninstall changes. As a hook, it is unchanged by them too.
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
data:
  {{ include "quipu.locationKey" . }}: {{ quote $location }}
  # The next upgrade or installation compares these with its own values. The history lists every location so far.
  location: {{ quote $location }}
  history: {{ join " " $history | quote }}
  replicas: {{ quote .Values.replicas }}
  {{- if eq .Values.store "cassandra" }}
  hosts: {{ join "," .Values.cassandra.hosts | quote }}
  {{- else if eq .Values.store "raft" }}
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
