{{/* Fails with a list of all missing or conflicting values. */}}
{{- define "quipu.validate" -}}
{{- $v := .Values -}}
{{- $raft := eq $v.store "raft" -}}
{{- $rules := dict
  "set image.repository and image.tag to an image that you have built" (not (and $v.image.repository $v.image.tag))
  "set peer.secretName to a Secret with the key \"secret\"" (not $v.peer.secretName)
  "set auth.secretName to a Secret with the key \"tokens.json\", or set auth.insecure=true" (not (or $v.auth.secretName $v.auth.insecure))
  "set auth.secretName or auth.insecure, not both" (and $v.auth.secretName $v.auth.insecure)
  "set replicas to 1, 3 or 5 with the embedded store" (and $raft (not (has (int $v.replicas) (list 1 3 5))))
  "bootstrap=false needs 3 or 5 replicas, because a single node always starts" (and $raft (eq (int $v.replicas) 1) (not $v.bootstrap))
  "set cassandra.hosts" (and (eq $v.store "cassandra") (not $v.cassandra.hosts))
  "set bigtable.project and bigtable.instance" (and (eq $v.store "bigtable") (not (and $v.bigtable.project $v.bigtable.instance)))
  "set backup.tokenSecretName" (and $v.backup.claimName $v.auth.secretName (not $v.backup.tokenSecretName))
  "set backup.claimName for maintenance.backups" (and $v.maintenance.backups (not $v.backup.claimName))
  "set monitoring.tokenSecretName" (and $v.monitoring.serviceMonitor $v.auth.secretName (not $v.monitoring.tokenSecretName))
-}}
{{- $problems := list -}}
{{- range $remedy, $broken := $rules -}}
{{- if $broken }}{{ $problems = append $problems $remedy }}{{ end -}}
{{- end -}}
{{- if $problems -}}
{{- fail (printf "invalid values (see docs/guides/kubernetes.md):\n- %s" (join "\n- " $problems)) -}}
{{- end -}}
{{- end }}

{{/* Fails if an installation would serve the data that a recovery or restore has replaced. */}}
{{- define "quipu.validateReinstall" -}}
{{- $name := include "quipu.name" . -}}
{{- $directory := dig "data" "directory" "" (lookup "v1" "ConfigMap" .Release.Namespace $name) -}}
{{- if and (eq .Values.store "raft") $directory (ne $directory .Values.storage.directory) -}}
{{- fail (printf "the volumes of an earlier installation have their current data in the directory %s, so set storage.directory=%s. If those volumes are gone, delete the ConfigMap %s." $directory $directory $name) -}}
{{- end -}}
{{- end }}

{{/*
Fails if an upgrade would split the cluster or cost it its majority. The argument is a list of the root context, the running
StatefulSet, and the checksum of the new pod template.
*/}}
{{- define "quipu.validateUpgrade" -}}
{{- $ := first . -}}
{{- $running := index . 1 -}}
{{- $annotations := $running.metadata.annotations | default dict -}}
{{- $from := int $running.spec.replicas -}}
{{- $to := int $.Values.replicas -}}
{{- $location := include "quipu.location" $ -}}

{{- if and (gt $from 0) (ne $location (get $annotations "quipu/location")) -}}
{{- fail (printf "the nodes keep their counters in %s, but these values select %s, which is another cluster. If you omitted a value, add it. Otherwise stop the nodes first, with maintenance.pod." (get $annotations "quipu/location") $location) -}}
{{- end -}}

{{- if and (eq $.Values.store "raft") (lt $to $from) -}}
{{- if eq $to 1 -}}
{{- fail "one node is not a majority, so writes would stop. Keep 3 replicas, or restore a backup into a new release." -}}
{{- end -}}
{{- if ne (last .) (get $annotations "quipu/template-checksum") -}}
{{- fail "this upgrade removes pods and also restarts the others, so writes would stop. Lower replicas alone, remove the stopped nodes with \"quipu node remove\", and then make the other changes." -}}
{{- end -}}
{{- range until $to -}}
{{- $name := printf "%s-%d" $running.metadata.name . -}}
{{- $ready := false -}}
{{- range dig "status" "conditions" list (lookup "v1" "Pod" $.Release.Namespace $name) -}}
{{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = true }}{{ end -}}
{{- end -}}
{{- if not $ready -}}
{{- fail (printf "pod %s is not ready, so the remaining pods would not be a majority. Repair it before you lower replicas." $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end }}
