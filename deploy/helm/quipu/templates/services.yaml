# Routes clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "quipu.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: {{ include "quipu.scheme" . }}, port: 8080, targetPort: http}
    - {name: resp, port: 6380, targetPort: resp}
---
# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  {{- include "quipu.metadata" (list . "-pods" "pods") | nindent 2 }}
spec:
  clusterIP: None
  # Nodes must find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quipu.selector" (list . "node") | nindent 4 }}
  ports:
    - {name: peer, port: 7400, targetPort: peer}
    - {name: metrics, port: 8080, targetPort: http}
