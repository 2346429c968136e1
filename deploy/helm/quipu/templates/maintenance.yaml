{{- $hasVolume := and (eq .Values.store "raft") .Values.maintenance.pod -}}
# An idle pod for "kubectl exec", while the nodes are stopped. At other times it is scaled to zero instead of
# being left out, because "kubectl apply" would not delete it, and it would hold on to a node's volume.
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quipu.metadata" (list . "-maintenance" "maintenance") | nindent 2 }}
spec:
  replicas: {{ ternary 0 1 (empty .Values.maintenance.pod) }}
  strategy: {type: Recreate}
  selector:
    matchLabels:
      {{- include "quipu.selector" (list . "maintenance") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quipu.podLabels" (list . "maintenance") | nindent 8 }}
    spec:
      {{- include "quipu.podSpec" . | nindent 6 }}
      terminationGracePeriodSeconds: 1
      containers:
        - {{ include "quipu.container" . | indent 10 | trim }}
          # The image has no sleep command. This one waits for input that never comes.
          args: [verify, "-"]
          stdin: true
          env:
            {{- if $hasVolume }}
            - {name: QUIPU_NODE, value: {{ quote .Values.maintenance.pod }}}
            {{- end }}
            {{- include "quipu.storeEnv" . | nindent 12 }}
          resources: {{ toJson .Values.jobResources }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            {{- if $hasVolume }}
            - {name: data, mountPath: /data}
            {{- end }}
            {{- if .Values.maintenance.backups }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
            {{- include "quipu.elements" .Values.extraVolumeMounts | nindent 12 }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- if $hasVolume }}
        - {name: data, persistentVolumeClaim: {claimName: {{ printf "data-%s" .Values.maintenance.pod | quote }}}}
        {{- end }}
        {{- if .Values.maintenance.backups }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote .Values.backup.claimName }}}}
        {{- end }}
        {{- include "quipu.elements" .Values.extraVolumes | nindent 8 }}
