{{/* The name of the StatefulSet and the client Service. Kubernetes appends 11 characters in a 63-character label. */}}
{{- define "quipu.name" -}}
{{- ternary .Release.Name (printf "%s-quipu" .Release.Name) (contains "quipu" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end }}

{{/* The DNS domain of the pods. */}}
{{- define "quipu.podDomain" -}}
{{ include "quipu.name" . }}-pods.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "quipu.selector" -}}
app.kubernetes.io/name: quipu
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quipu.labels" -}}
{{ include "quipu.selector" . }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* Fails with a list of all missing or conflicting values. */}}
{{- define "quipu.validate" -}}
{{- $problems := list -}}
{{- if not (and .Values.image.repository .Values.image.tag) -}}
{{- $problems = append $problems "set image.repository and image.tag to an image that you have built" -}}
{{- end -}}
{{- if not .Values.peer.secretName -}}
{{- $problems = append $problems "set peer.secretName to a Secret with the key \"secret\"" -}}
{{- end -}}
{{- if not (or .Values.auth.secretName .Values.auth.insecure) -}}
{{- $problems = append $problems "set auth.secretName to a Secret with the key \"tokens.json\", or set auth.insecure=true" -}}
{{- end -}}
{{- if and .Values.auth.secretName .Values.auth.insecure -}}
{{- $problems = append $problems "set auth.secretName or auth.insecure, not both" -}}
{{- end -}}
{{- if $problems -}}
{{- fail (printf "invalid values (see docs/guides/kubernetes.md):\n- %s" (join "\n- " $problems)) -}}
{{- end -}}
{{- end }}
