{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quipu.selector" (list . "node") | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7400}]
      from:
        - podSelector:
            matchLabels:
              {{- include "quipu.selector" (list . "node") | nindent 14 }}
    - ports: [{port: 8080}, {port: 6380}]
      from:
        - podSelector:
            matchLabels:
              {{- include "quipu.selector" (list . "backup") | nindent 14 }}
        {{- include "quipu.elements" .Values.networkPolicy.clients | nindent 8 }}
{{- end }}
