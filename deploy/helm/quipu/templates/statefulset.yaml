{{- include "quipu.validate" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
spec:
  replicas: {{ ternary (int .Values.replicas) 0 (empty .Values.maintenance.pod) }}
  serviceName: {{ include "quipu.name" . }}-pods
  # A node needs a majority to become ready, so pods cannot wait for each other to start.
  podManagementPolicy: Parallel
  # DNS caches keep a pod's old address for 30 seconds. Two pods that restart within that time cannot reach each other.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "quipu.selector" (list . "node") | nindent 6 }}
  template:
    {{- include "quipu.node" . | nindent 4 }}
  {{- if eq .Values.store "raft" }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.storage.size }}
  {{- end }}
