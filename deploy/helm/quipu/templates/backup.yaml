{{- if .Values.backup.claimName }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "quipu.metadata" (list . "-backup" "backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  timeZone: {{ quote .Values.backup.timeZone }}
  suspend: {{ not (empty .Values.maintenance.pod) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 4
      # A pod that cannot start must not block the later backups.
      activeDeadlineSeconds: 21600
      template:
        metadata:
          labels:
            {{- include "quipu.podLabels" (list . "backup") | nindent 12 }}
        spec:
          {{- include "quipu.podSpec" . | nindent 10 }}
          # Never keeps the log of a failed run. But after a failed upload, a new pod would add another backup.
          restartPolicy: {{ ternary "Never" "OnFailure" (empty .Values.backup.upload) }}
          {{ ternary "containers" "initContainers" (empty .Values.backup.upload) }}:
            - {{ include "quipu.container" . | indent 14 | trim }}
              args: [backup, --dir=/backups, --keep={{ int .Values.backup.keep }}]
              env:
                - {name: QUIPU_SERVER, value: "{{ include "quipu.scheme" . }}://{{ include "quipu.host" . }}:8080"}
                {{- include "quipu.trustEnv" . | nindent 16 }}
                {{- with .Values.backup.tokenSecretName }}
                - {name: QUIPU_TOKEN, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: token}}}
                {{- end }}
                {{- include "quipu.elements" .Values.extraEnv | nindent 16 }}
              resources: {{ toJson .Values.jobResources }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: tmp, mountPath: /tmp}
                {{- if .Values.tls.secretName }}
                - {name: tls, mountPath: /etc/quipu/tls, readOnly: true}
                {{- end }}
                {{- include "quipu.elements" .Values.extraVolumeMounts | nindent 16 }}
          {{- with .Values.backup.upload }}
          {{- $mounts := append (.volumeMounts | default list) (dict "name" "backups" "mountPath" "/backups" "readOnly" true) }}
          {{- $defaults := dict "securityContext" (include "quipu.container" $ | fromYaml).securityContext "resources" $.Values.jobResources }}
          containers:
            - {{ mergeOverwrite (deepCopy $defaults) . (dict "name" "upload" "volumeMounts" $mounts) | toJson }}
          {{- end }}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}}
            - {name: tmp, emptyDir: {}} # for verification
            {{- with .Values.tls.secretName }}
            - {name: tls, secret: {secretName: {{ quote . }}, items: [{key: tls.crt, path: tls.crt}]}}
            {{- end }}
            {{- include "quipu.elements" .Values.extraVolumes | nindent 12 }}
{{- end }}
