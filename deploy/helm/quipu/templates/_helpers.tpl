{{/* The name of the StatefulSet and the client Service. With "-backup", it must fit the 52 characters of a CronJob's name. */}}
{{- define "quipu.name" -}}
{{- ternary .Release.Name (printf "%s-quipu" .Release.Name) (contains "quipu" .Release.Name) | trunc 45 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS name of the client Service. */}}
{{- define "quipu.host" -}}
{{ include "quipu.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "quipu.podDomain" -}}
{{ include "quipu.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quipu.scheme" -}}
{{ ternary "http" "https" (empty .Values.tls.secretName) }}
{{- end }}

{{- define "quipu.serverName" -}}
{{ .Values.tls.serverName | default (include "quipu.host" .) }}
{{- end }}

{{/* Selects the pods of one component. The argument is a list of the root context and the component. */}}
{{- define "quipu.selector" -}}
app.kubernetes.io/name: quipu
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The labels of a pod, without the chart's version, which would restart it. The argument is as for quipu.selector. */}}
{{- define "quipu.podLabels" -}}
{{ merge (include "quipu.selector" . | fromYaml) (first .).Values.extraLabels | toYaml }}
{{- end }}

{{/* The metadata of a resource. The argument is a list of the root context, the name's suffix and the component. */}}
{{- define "quipu.metadata" -}}
{{- $ := first . -}}
name: {{ include "quipu.name" $ }}{{ index . 1 }}
namespace: {{ $.Release.Namespace | quote }}
labels:
  {{- include "quipu.podLabels" (list $ (last .)) | nindent 2 }}
  app.kubernetes.io/managed-by: {{ $.Release.Service }}
  helm.sh/chart: {{ $.Chart.Name }}-{{ $.Chart.Version }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "quipu.podSpec" -}}
automountServiceAccountToken: false
# Service links would add variables that start with QUIPU_, like the node's settings.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # The default policy would make every file accessible to the group on each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" "serviceAccountName" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers of the quipu image share. */}}
{{- define "quipu.container" -}}
name: quipu
image: {{ printf "%s:%s" .Values.image.repository .Values.image.tag | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The elements of a list, as YAML. It is empty for an empty list, so that it can continue another list. */}}
{{- define "quipu.elements" -}}
{{- if . }}{{ toYaml . }}{{ end -}}
{{- end }}

{{/* The variables that select the store, and extraEnv. Unlike flags, they also apply to "kubectl exec". */}}
{{- define "quipu.storeEnv" -}}
- {name: QUIPU_STORE, value: {{ .Values.store }}}
{{- if eq .Values.store "postgres" }}
{{- with .Values.postgres }}
- {name: QUIPU_POSTGRES_URL, valueFrom: {secretKeyRef: {name: {{ quote .secretName }}, key: url}}}
- {name: QUIPU_POSTGRES_SCHEMA, value: {{ quote .schema }}}
{{- end }}
{{- else if eq .Values.store "cassandra" }}
{{- with .Values.cassandra }}
- {name: QUIPU_CASSANDRA_HOSTS, value: {{ join "," .hosts | quote }}}
- {name: QUIPU_CASSANDRA_KEYSPACE, value: {{ quote .keyspace }}}
- {name: QUIPU_CASSANDRA_REPLICATION, value: {{ quote .replication }}}
- {name: QUIPU_CASSANDRA_CONSISTENCY, value: {{ quote .consistency }}}
- {name: QUIPU_CASSANDRA_DATACENTER, value: {{ quote .datacenter }}}
{{- with .secretName }}
- {name: QUIPU_CASSANDRA_USER, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: user}}}
- {name: QUIPU_CASSANDRA_PASSWORD, valueFrom: {secretKeyRef: {name: {{ quote . }}, key: password}}}
{{- end }}
{{- end }}
{{- else if eq .Values.store "bigtable" }}
{{- with .Values.bigtable }}
- {name: QUIPU_BIGTABLE_PROJECT, value: {{ quote .project }}}
- {name: QUIPU_BIGTABLE_INSTANCE, value: {{ quote .instance }}}
- {name: QUIPU_BIGTABLE_TABLE, value: {{ quote .table }}}
- {name: QUIPU_BIGTABLE_APP_PROFILE, value: {{ quote .appProfile }}}
{{- end }}
{{- end }}
{{ include "quipu.elements" .Values.extraEnv }}
{{- end }}

{{/* The variables with which a command verifies the nodes. It trusts their certificate, because the Secret may lack the CA. */}}
{{- define "quipu.trustEnv" -}}
{{- if .Values.tls.secretName -}}
- {name: QUIPU_TLS_CA, value: /etc/quipu/tls/tls.crt}
- {name: QUIPU_TLS_SERVER_NAME, value: {{ include "quipu.serverName" . | quote }}}
{{- end -}}
{{- end }}
