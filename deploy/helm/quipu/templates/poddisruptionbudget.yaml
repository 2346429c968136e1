apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quipu.selector" (list . "node") | nindent 6 }}
