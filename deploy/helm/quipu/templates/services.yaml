# Routes clients to the nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quipu.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector:
    {{- include "quipu.selector" . | nindent 4 }}
  ports:
    - {name: {{ ternary "http" "https" (empty .Values.tls.secretName) }}, port: 8080, targetPort: http}
    - {name: resp, port: 6380, targetPort: resp}
---
# Gives each pod a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "quipu.name" . }}-pods
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "quipu.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Nodes must find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quipu.selector" . | nindent 4 }}
  ports:
    - {name: peer, port: 7400, targetPort: peer}
