{{- if eq .Values.store "raft" }}
{{- $join := list }}
{{- range until (int .Values.replicas) }}
{{- $join = append $join (printf "%s-%d.%s:7400" (include "quipu.name" $) . (include "quipu.podDomain" $)) }}
{{- end }}
# A pod reads these variables when it starts, so changing them restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
data:
  QUIPU_JOIN: {{ join "," $join | quote }}
  # A node creates a cluster only if it has the lowest name and every other node confirms that it has none. A pod that has
  # lost its volume therefore rejoins, or waits until it can.
  QUIPU_BOOTSTRAP: {{ quote .Values.bootstrap }}
{{- end }}
