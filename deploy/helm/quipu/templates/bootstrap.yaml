{{- if and (ne .Values.store "raft") .Values.bootstrap (not .Values.maintenance.pod) }}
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
