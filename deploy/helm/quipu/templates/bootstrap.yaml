{{- if eq .Values.store "raft" }}
{{- $join := list }}
{{- range until (int .Values.replicas) }}
{{- $join = append $join (printf "%s-%d.%s:7400" (include "quipu.name" $) . (include "quipu.podDomain" $)) }}
{{- end }}
# A pod reads these values when it starts, so changing them restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quipu.metadata" (list . "" "node") | nindent 2 }}
  # Like the volumes, it outlives the release. It tells the next installation which directory has the current data.
  annotations:
    helm.sh/resource-policy: keep
data:
  directory: {{ quote .Values.storage.directory }}
  join: {{ join "," $join | quote }}
  # A node creates a cluster only if it has the lowest name and every other node confirms that it has none. A pod that has
  # lost its volume therefore rejoins, or waits until it can.
  bootstrap: {{ quote .Values.bootstrap }}
{{- else if and .Values.bootstrap (not .Values.maintenance.pod) }}
# Creates the schema, unless it exists. It is kept after a failure, for its log.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quipu.metadata" (list . "-init" "init") | nindent 2 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    # If it fails, the hook of the StatefulSet must not have run.
    helm.sh/hook-weight: "-1"
spec:
  backoffLimit: 2
  template:
    metadata:
      labels:
        {{- include "quipu.podLabels" (list . "init") | nindent 8 }}
    spec:
      {{- include "quipu.podSpec" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - {{ include "quipu.container" . | indent 10 | trim }}
          args: [store, init]
          env:
            {{- include "quipu.storeEnv" . | nindent 12 }}
          resources: {{ toJson .Values.jobResources }}
          volumeMounts: {{ toJson .Values.extraVolumeMounts }}
      volumes: {{ toJson .Values.extraVolumes }}
{{- end }}
