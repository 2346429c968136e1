{{/* Fails with a list of all missing or conflicting values. */}}
{{- define "quipu.validate" -}}
{{- $v := .Values -}}
{{- $raft := eq $v.store "raft" -}}
{{- $podPattern := printf "^(%s-[0-%d])?$" (include "quipu.name" .) (sub $v.replicas 1) -}}
{{- $locationPattern := `"(--|QUIPU_)(?i:data|store|bootstrap|cassandra.(hosts|keyspace)|bigtable.(project|instance|table))["=]` -}}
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
  "set the store, its location and bootstrap with the chart's values, not with extraArgs or extraEnv" $movesData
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
the root context, the running StatefulSet, which is empty for an installation, and whether pods with these values are serving.
*/}}
{{- define "quipu.validateLocation" -}}
{{- $ := first . -}}
{{- $name := include "quipu.name" $ -}}
{{- $raft := eq $.Values.store "raft" -}}
{{- $previous := include "quipu.recordedLocation" $ | fromYaml -}}
{{- $from := get $previous "location" -}}
{{- $to := include "quipu.location" $ -}}
{{- $endsMaintenance := and (eq (dig "spec" "replicas" -1 (index . 1) | int) 0) (not $.Values.maintenance.pod) -}}
{{- $singleNode := and $raft (eq (int $.Values.replicas) 1) -}}
{{- $selectsData := false -}}
{{- $chooseData := "follow \"Install on existing data\" in docs/guides/kubernetes.md" -}}

{{- if eq $from $to -}}
{{- if and $singleNode (gt (int $previous.replicas) 1) -}}
{{- fail "one node is not a majority, so writes would stop. Keep 3 replicas." -}}
{{- end -}}
{{- $hosts := concat (get $previous "hosts" | splitList "," | uniq) (uniq $.Values.cassandra.hosts) -}}
{{- if and $previous.hosts (eq (len $hosts) (len (uniq $hosts))) -}}
{{- fail (printf "cassandra.hosts has none of its earlier hosts (%s), so it may select another database. If it is the same one, keep an earlier host for one upgrade. Otherwise restore a backup there, under a new keyspace name." $previous.hosts) -}}
{{- end -}}
{{- else if $from -}}
{{- $selectsData = true -}}
{{- /* Rising numbers rule out every earlier location, including those from before the record was lost and created again. */ -}}
{{- $isLater := gt (regexFind "[0-9]+$" $to | float64) (regexFind "[0-9]+$" $from | float64) -}}
{{- if not (and $endsMaintenance $isLater) -}}
{{- fail (printf "these values select another cluster (%s). To finish a recovery or restore, change them in the step that clears maintenance.pod, to a name that ends in a higher number. Otherwise set %s. If that is not the data you want, %s." $to $from $chooseData) -}}
{{- end -}}
{{- else if not (or (last .) $.Values.maintenance.pod) -}}
{{- /* Nothing is recorded, but a database or a volume can outlive the record. The values may be older than its last restore. */ -}}
{{- $selectsData = not (and $raft $.Values.bootstrap) -}}
{{- range until 5 -}}
{{- $selectsData = or $selectsData (lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-%s-%d" $name .)) -}}
{{- end -}}
{{- if and $selectsData (not $endsMaintenance) -}}
{{- $newCluster := ternary "set bootstrap=true, and delete any volumes of the pods" "see \"Use Cassandra or Bigtable\"" $raft -}}
{{- fail (printf "the ConfigMap %s-location is missing in the namespace %s, so these values (%s) may select old or empty data. To keep or restore your counters, %s. For a new, empty cluster, %s." $name $.Release.Namespace $to $chooseData $newCluster) -}}
{{- end -}}
{{- end -}}

{{- if and $raft $.Values.bootstrap (or $selectsData (include "quipu.hasRecord" (list $ "-bootstrapped"))) -}}
{{- $remedy := ternary "replicas=3,bootstrap=false" "bootstrap=false" $singleNode -}}
{{- fail (printf "set %s, or the nodes would count from zero if %s has no data. For a new, empty cluster, see \"Uninstall\" in docs/guides/kubernetes.md." $remedy $to) -}}
{{- end -}}
{{- $replaced := printf "-replaced-%s" (include "quipu.startKey" $) -}}
{{- if include "quipu.hasRecord" (list $ $replaced) -}}
{{- $orHost := ternary (printf " If you only add a Cassandra host that was removed, and it has rejoined the database, delete the ConfigMap %s%s instead." $name $replaced) "" (eq $.Values.store "cassandra") -}}
{{- fail (printf "these values select replaced data (%s). To choose the current data, %s.%s" $to $chooseData $orHost) -}}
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
