{{- $metadata := include "quipu.metadata" (list . "" "monitoring") | fromYaml }}
{{- $metadata = mergeOverwrite $metadata (dict "labels" .Values.monitoring.labels) }}
{{- if .Values.monitoring.serviceMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  # The headless Service also lists the pods that are not ready.
  selector:
    matchLabels:
      {{- include "quipu.selector" (list . "pods") | nindent 6 }}
  endpoints:
    - port: metrics
      interval: 15s
      scheme: {{ include "quipu.scheme" . }}
      {{- with .Values.monitoring.tokenSecretName }}
      authorization:
        credentials: {name: {{ quote . }}, key: token}
      {{- end }}
      {{- if .Values.tls.secretName }}
      tlsConfig:
        ca: {secret: {name: {{ quote .Values.tls.secretName }}, key: tls.crt}}
        serverName: {{ include "quipu.serverName" . | quote }}
      {{- end }}
      # The alert rules need this job name, and nodes that differ only in the label instance.
      relabelings:
        - {action: replace, targetLabel: job, replacement: quipu}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
        - {action: labeldrop, regex: pod}
{{- end }}
{{- if .Values.monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
