{{- /*
A lookup returns nothing if Helm has no access to the cluster, as in Argo CD. quipu.validateLocation then checks nothing, so this
ConfigMap is left out. Otherwise it would let the pods start with unchecked values.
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
{{- end }}
