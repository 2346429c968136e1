{{/* The pod template of the nodes. Apart from a single node, it must not depend on replicas, so that scaling restarts no pod. */}}
{{- define "quipu.node" -}}
{{- $name := include "quipu.name" . -}}
{{- $domain := include "quipu.podDomain" . -}}
{{- $scheme := include "quipu.scheme" . -}}
{{- $raft := eq .Values.store "raft" -}}
{{- /* A single pod has no other node to ask whether a cluster exists, so it runs without --peer. */ -}}
{{- $joins := and $raft (gt (int .Values.replicas) 1) -}}
{{- $secrets := dict "peer" .Values.peer.secretName "auth" .Values.auth.secretName "tls" .Values.tls.secretName
  "token" .Values.monitoring.tokenSecretName -}}
metadata:
  labels:
    {{- include "quipu.podLabels" (list . "node") | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "quipu.podSpec" . | nindent 2 }}
  # Covers --shutdown-delay and 30 seconds for requests in flight.
  terminationGracePeriodSeconds: 45
  containers:
    - {{ include "quipu.container" . | indent 6 | trim }}
      {{- if $joins }}
      envFrom:
        - configMapRef: {name: {{ $name }}}
      {{- end }}
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        # These let "kubectl exec" run client commands.
        - {name: QUIPU_SERVER, value: "{{ $scheme }}://127.0.0.1:8080"}
        {{- include "quipu.trustEnv" . | nindent 8 }}
        {{- if .Values.monitoring.tokenSecretName }}
        - {name: QUIPU_TOKEN_FILE, value: /etc/quipu/token/token}
        {{- end }}
        {{- include "quipu.storeEnv" . | nindent 8 }}
      args:
        - serve
        - --node=$(POD_NAME)
        {{- with .Values.clusterID }}
        - --expected-cluster={{ . }}
        {{- end }}
        - --http=:8080
        - --resp=:6380
        - --advertise-http=$(POD_NAME).{{ $domain }}:8080
        - --advertise-resp=$(POD_NAME).{{ $domain }}:6380
        {{- if $raft }}
        # Unlike the root of the volume, a subdirectory is created by the node, with mode 0700.
        - --data=/data/{{ .Values.storage.directory }}
        {{- else }}
        - --advertise-peer=[$(POD_IP)]:7400
        {{- end }}
        {{- if $joins }}
        - --advertise-peer=$(POD_NAME).{{ $domain }}:7400
        {{- end }}
        {{- if or $joins (not $raft) }}
        - --peer=:7400
        - --peer-secret-file=/etc/quipu/peer/secret
        {{- end }}
        {{- if .Values.auth.insecure }}
        {{- $service := printf "%s.%s" $name .Release.Namespace }}
        - --insecure
        - --allowed-hosts={{ $name }},{{ $service }},{{ $service }}.svc,{{ include "quipu.host" . }}
        - --allowed-hosts=$(POD_NAME).{{ $domain }}
        {{- range .Values.auth.allowedHosts }}
        - {{ printf "--allowed-hosts=%s" . | quote }}
        {{- end }}
        {{- else }}
        - --auth-file=/etc/quipu/auth/tokens.json
        {{- end }}
        {{- if .Values.tls.secretName }}
        - --tls-cert=/etc/quipu/tls/tls.crt
        - --tls-key=/etc/quipu/tls/tls.key
        {{- end }}
        {{- if .Values.tls.external }}
        - --external-tls
        {{- end }}
        - --shutdown-delay=5s
        - --log-format={{ .Values.logFormat }}
        {{- if .Values.readOnly }}
        - --read-only
        {{- end }}
        {{- include "quipu.elements" .Values.extraArgs | nindent 8 }}
      ports:
        - {name: http, containerPort: 8080}
        - {name: resp, containerPort: 6380}
        - {name: peer, containerPort: 7400}
      # /livez also succeeds while the node waits for DNS, joins the cluster or replays its log.
      startupProbe:
        httpGet: {path: /livez, port: http, scheme: {{ upper $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 60
      livenessProbe:
        httpGet: {path: /livez, port: http, scheme: {{ upper $scheme }}}
        # An overloaded node misses most probes until it has become unready. A restart would make the overload worse.
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 30
      readinessProbe:
        httpGet: {path: /readyz, port: http, scheme: {{ upper $scheme }}}
        periodSeconds: 2
        timeoutSeconds: 2
        failureThreshold: 2
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        {{- if $raft }}
        - {name: data, mountPath: /data}
        {{- end }}
        # Secrets are mounted as directories, because Kubernetes does not update a subPath mount.
        {{- range $volume, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $volume }}, mountPath: /etc/quipu/{{ $volume }}, readOnly: true}
        {{- end }}
        {{- end }}
        {{- include "quipu.elements" .Values.extraVolumeMounts | nindent 8 }}
  volumes:
    {{- range $volume, $secret := $secrets }}
    {{- if $secret }}
    - name: {{ $volume }}
      secret:
        secretName: {{ quote $secret }}
        defaultMode: 288 # 0440
    {{- end }}
    {{- end }}
    {{- include "quipu.elements" .Values.extraVolumes | nindent 4 }}
  affinity:
    podAntiAffinity:
      {{- if eq .Values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels:
              {{- include "quipu.selector" (list . "node") | nindent 14 }}
      {{- else }}
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels:
                {{- include "quipu.selector" (list . "node") | nindent 16 }}
      {{- end }}
  {{- with .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
