{{/* Fails with a list of all missing or conflicting values. */}}
{{- define "quipu.validate" -}}
{{- $v := .Values -}}
{{- $raft := eq $v.store "raft" -}}
{{- $podPattern := printf "^(%s-[0-%d])?$" (include "quipu.name" .) (sub $v.replicas 1) -}}
{{- $locationPattern := `"(--|QUIPU_)(?i:data|store|cassandra.(hosts|keyspace)|bigtable.(project|instance|table))["=]` -}}
{{- $movesData := list $v.extraArgs $v.extraEnv | toJson | regexMatch $locationPattern -}}
{{- $rules := dict
  "set image.repository and image.tag to an image that you have built" (not (and $v.image.repository $v.image.tag))
  "set peer.secretName to a Secret with the key \"secret\"" (not $v.peer.secretName)
  "set auth.secretName to a Secret with the key \"tokens.json\", or set auth.insecure=true" (not (or $v.auth.secretName $v.auth.insecure))
  "set auth.secretName or auth.insecure, not both" (and $v.auth.secretName $v.auth.insecure)
  "set replicas to 1, 3 or 5 with the embedded store" (and $raft (not (has (int $v.replicas) (list 1 3 5))))
  "bootstrap=false needs 3 or 5 replicas, because a single node always starts" (and $raft (eq (int $v.replicas) 1) (not $v.bootstrap))
  "set cassandra.hosts" (and (eq $v.store "cassandra") (not $v.cassandra.hosts))
  "set bigtable.project and bigtable.instance" (and (eq $v.store "bigtable") (not (and $v.bigtable.project $v.bigtable.instance)))
  "select the store and its location with the chart's values, not with extraArgs or extraEnv" $movesData
  "set backup.tokenSecretName" (and $v.backup.claimName $v.auth.secretName (not $v.backup.tokenSecretName))
  "set backup.claimName for maintenance.backups" (and $v.maintenance.backups (not $v.backup.claimName))
  "set maintenance.pod to the name of one of the nodes' pods" (and $raft (not (regexMatch $podPattern $v.maintenance.pod)))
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

{{/*
Fails if the nodes would serve other data than before, unless the upgrade completes a recovery or restore. The argument is a list of
the root context and the running StatefulSet, which is empty for an installation.
*/}}
{{- define "quipu.validateLocation" -}}
{{- $ := first . -}}
{{- $name := include "quipu.name" $ -}}
{{- $previous := include "quipu.recordedLocation" $ | fromYaml -}}
{{- $from := get $previous "location" -}}
{{- $to := include "quipu.location" $ -}}
{{- $endsMaintenance := and (eq (dig "spec" "replicas" -1 (last .) | int) 0) (not $.Values.maintenance.pod) -}}
{{- $singleNode := and (eq $.Values.store "raft") (eq (int $.Values.replicas) 1) -}}

{{- if eq $from $to -}}
{{- if and $singleNode (gt (int $previous.replicas) 1) -}}
{{- fail "one node is not a majority, so writes would stop. Keep 3 replicas." -}}
{{- end -}}
{{- $hosts := concat (get $previous "hosts" | splitList "," | uniq) (uniq $.Values.cassandra.hosts) -}}
{{- if and $previous.hosts (eq (len $hosts) (len (uniq $hosts))) -}}
{{- fail (printf "cassandra.hosts has none of its earlier hosts (%s), so it may select another database. If it is the same one, keep an earlier host for one upgrade. Otherwise restore a backup there, under a new keyspace name." $previous.hosts) -}}
{{- end -}}
{{- if and $.Values.bootstrap $previous.bootstrap -}}
{{- fail (printf "set bootstrap=false, as before. To create a new, empty cluster, uninstall and delete the ConfigMap %s-location first." $name) -}}
{{- end -}}
{{- else if $from -}}
{{- if or (not $endsMaintenance) (get $previous "history" | splitList " " | has $to) -}}
{{- fail (printf "these values select another cluster (%s). To finish a recovery or restore, change them in the step that clears maintenance.pod. Otherwise set %s. To give up those counters, uninstall and delete the ConfigMap %s-location first." $to $from $name) -}}
{{- end -}}
{{- if $.Values.bootstrap -}}
{{- $remedy := ternary "replicas=3,bootstrap=false" "bootstrap=false" $singleNode -}}
{{- fail (printf "set %s, or the nodes would count from zero if %s has no data." $remedy $to) -}}
{{- end -}}
{{- else if last . -}}
{{- if ne (include "quipu.locationKey" $) (get (last .).spec.selector.matchLabels "quipu/location") -}}
{{- fail (printf "the ConfigMap %s-location is missing, and these values (%s) may select another cluster than the StatefulSet. Restore the ConfigMap with an upgrade that changes no value." $name $to) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/*
Fails if lowering replicas would cost the cluster its majority. The argument is a list of the root context, the running
StatefulSet, and the checksum of the new pod template.
*/}}
{{- define "quipu.validateScaling" -}}
{{- $ := first . -}}
{{- $running := index . 1 -}}
{{- $annotations := $running.metadata.annotations | default dict -}}
{{- $from := int $running.spec.replicas -}}
{{- $to := int $.Values.replicas -}}

{{- if and (eq $.Values.store "raft") (lt $to $from) -}}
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
