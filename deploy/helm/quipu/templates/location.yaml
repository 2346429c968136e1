{{- /*
These ConfigMaps record which data the nodes may serve. Without access to the cluster, quipu.validateLocation checks nothing, so they
are left out. They are also left out of an installation that begins with maintenance, which has not chosen its data yet.
*/}}
{{- $previous := include "quipu.recordedLocation" . | fromYaml }}
{{- if and (include "quipu.seesCluster" .) (or $previous (not .Values.maintenance.pod)) }}
{{- $location := include "quipu.location" . }}
{{- $hosts := uniq .Values.cassandra.hosts }}
{{- $keys := dict (include "quipu.startKey" .) (join "," $hosts) }}
{{- range $key, $earlierHosts := omit $previous (include "quipu.startKey" .) }}
{{- /* Adding a Cassandra host keeps the earlier key valid, so that it can be rolled back. A removed host may have old data. */}}
{{- $sameKeyspace := hasPrefix (printf "%s-hosts-" (include "quipu.locationKey" $)) $key }}
{{- if and $sameKeyspace (splitList "," $earlierHosts | concat $hosts | uniq | len | eq (len $hosts)) }}
{{- $_ := set $keys $key $earlierHosts }}
{{- else if hasPrefix "location-" $key }}
---
# Makes a node with the earlier values exit, because this is not a valid setting. Older manifests do not contain this ConfigMap,
# so applying them cannot undo it.
{{ include "quipu.record" (list $ (printf "-replaced-%s" $key)) }}
data:
  QUIPU_BOOTSTRAP: {{ printf "this pod selects replaced data; it was replaced by %s" $location | quote }}
{{- end }}
{{- end }}
{{- if and (eq .Values.store "raft") (not .Values.bootstrap) (not (include "quipu.hasRecord" (list . "-bootstrapped"))) }}
---
# Overrides the value bootstrap, which a rollback or an older manifest can turn on again.
{{ include "quipu.record" (list . "-bootstrapped") }}
data:
  QUIPU_BOOTSTRAP: "false"
{{- end }}
---
# Says where the counters are. A node's pod can start only if its location is a key here.
{{ include "quipu.record" (list . "-location") }}
data:
  {{- toYaml $keys | nindent 2 }}
  # The next upgrade or installation compares these with its own values.
  location: {{ quote $location }}
  replicas: {{ quote .Values.replicas }}
  {{- if eq .Values.store "cassandra" }}
  hosts: {{ join "," .Values.cassandra.hosts | quote }}
  {{- else if eq .Values.store "raft" }}
  directory: {{ quote .Values.storage.directory }}
  {{- end }}
{{- end }}

{{- /*
The start of a ConfigMap in this file. The argument is a list of the root context and the name's suffix.
Neither a rollback nor an uninstall changes the data. As a hook, the record is unchanged by them too.
*/}}
{{- define "quipu.record" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quipu.metadata" (append . "record") | nindent 2 }}
    # A backup of the namespace would bring back an old record.
    velero.io/exclude-from-backup: "true"
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation
    # The location comes last, so that an interrupted upgrade renders the others again.
    helm.sh/hook-weight: {{ ternary "0" "-1" (eq (last .) "-location") | quote }}
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
{{- end }}
