{{- include "quipu.validate" . -}}
{{- $name := include "quipu.name" . -}}
{{- $template := include "quipu.node" . -}}
{{- $checksum := $template | fromYaml | toJson | sha256sum -}}
{{- $replicas := ternary (int .Values.replicas) 0 (empty .Values.maintenance.pod) -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $changed := ne $checksum (dig "metadata" "annotations" "quipu/template-checksum" "" $running) -}}
{{- $noneReady := eq (dig "status" "readyReplicas" 0 $running | int) 0 -}}
{{- if include "quipu.seesCluster" . -}}
{{- $rolledOut := eq (dig "status" "currentRevision" "" $running) (dig "status" "updateRevision" "" $running) -}}
{{- include "quipu.validateLocation" (list . $running (and $rolledOut (not $changed) (not $noneReady))) -}}
{{- end -}}
{{- if $running -}}
{{- if gt $replicas 0 -}}
{{- include "quipu.validateScaling" (list . $running $checksum) -}}
{{- end -}}
{{- $newSelector := ne (include "quipu.locationKey" .) (get $running.spec.selector.matchLabels "quipu/location") -}}
{{- if or (and $changed $noneReady) $newSelector }}
# A rolling update waits for one new pod to become ready. That never happens if it needs the other pods, as after an install
# with a wrong image. Helm deletes a resource that has the name of a hook, so this hook makes it replace all pods at once.
# That is also the only way to change the selector. The volumes are kept.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  replicas: 0
  selector:
    matchLabels:
      {{- include "quipu.selector" (list . "none") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quipu.selector" (list . "none") | nindent 8 }}
    spec:
      containers:
        - {name: none, image: none}
{{- end }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
  annotations:
    # The next upgrade compares this with its own template.
    quipu/template-checksum: {{ quote $checksum }}
spec:
  replicas: {{ $replicas }}
  serviceName: {{ $name }}-pods
  # A node needs a majority to become ready, so pods cannot wait for each other to start.
  podManagementPolicy: Parallel
  # DNS caches keep a pod's old address for 30 seconds. Two pods that restart within that time cannot reach each other.
  minReadySeconds: 30
  selector:
    matchLabels:
      {{- include "quipu.selector" (list . "node") | nindent 6 }}
      quipu/location: {{ include "quipu.locationKey" . }}
  template:
    {{- $template | nindent 4 }}
  {{- if eq .Values.store "raft" }}
  volumeClaimTemplates:
    - metadata:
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
