{{- /*
A lookup returns nothing if Helm has no access to the cluster, as in Argo CD. quipu.validateLocation then checks nothing, so this
file is left out. With unchecked values, its ConfigMap would let pods start on other data, and its Job would replace a lost
keyspace with an empty one.
*/}}
{{- if lookup "v1" "ConfigMap" .Release.Namespace "" }}
{{- $previous := include "quipu.recordedLocation" . | fromYaml }}
{{- $location := include "quipu.location" . }}
{{- $history := append (get $previous "history" | splitList " ") $location | compact | uniq }}
{{- $hosts := uniq .Values.cassandra.hosts }}
{{- $keys := dict (include "quipu.startKey" .) (join "," $hosts) }}
{{- /* Adding a Cassandra host keeps the earlier key valid, so that it can be rolled back. A removed host may have old data. */}}
{{- range $key, $earlierHosts := $previous }}
{{- $sameKeyspace := hasPrefix (printf "%s-hosts-" (include "quipu.locationKey" $)) $key }}
{{- if and $sameKeyspace (splitList "," $earlierHosts | concat $hosts | uniq | len | eq (len $hosts)) }}
{{- $_ := set $keys $key $earlierHosts }}
{{- end }}
{{- end }}
# Records where the counters are. A node's pod can start only if its location is a key here.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quipu.metadata" (list . "-location" "node") | nindent 2 }}
  # Neither a rollback nor an uninstall changes the data. As a hook, this record is unchanged by them too.
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
data:
  {{- toYaml $keys | nindent 2 }}
  {{- if not .Values.bootstrap }}
  bootstrap: "false"
  {{- end }}
  # The next upgrade or installation compares these with its own values. The history lists every location so far.
  location: {{ quote $location }}
  history: {{ join " " $history | quote }}
  replicas: {{ quote .Values.replicas }}
  {{- if eq .Values.store "cassandra" }}
  hosts: {{ join "," .Values.cassandra.hosts | quote }}
  {{- else if eq .Values.store "raft" }}
  directory: {{ quote .Values.storage.directory }}
  {{- end }}
{{- if and (ne .Values.store "raft") .Values.bootstrap (not .Values.maintenance.pod) }}
---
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
  # A pod that waits for its image or a Secret must not start much later, when bootstrap may be false.
  activeDeadlineSeconds: 600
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
{{- end }}
