apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "quipu.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quipu.selector" . | nindent 6 }}
