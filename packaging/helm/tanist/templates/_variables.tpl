{{/* The variables of each component, as a map from the name to a string or a `valueFrom`. */}}

{{/* The seeds are always the first three pods, so that adding a member restarts no other. */}}
{{- define "tanist.seeds" -}}
{{- $name := include "tanist.name" . -}}
{{- $domain := include "tanist.domain" . -}}
{{ $name }}-0.{{ $domain }},{{ $name }}-1.{{ $domain }},{{ $name }}-2.{{ $domain }}
{{- end }}

{{- define "tanist.variables.host" -}}
TANIST_CLUSTER: {{ include "tanist.name" . | quote }}
TANIST_SEEDS: {{ include "tanist.seeds" . }}
TANIST_PROXY_SECRET_FILE: /secrets/proxy-secret
TANIST_LOG_FORMAT: {{ .Values.logFormat }}
# Kubernetes 1.35 and later copy this label from the node. Without it, the variable is empty.
TANIST_ZONE: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- if (.Values.tls).clientCaSecret }}
TANIST_CLIENT_TLS_CA: /client-ca/ca.crt
{{- if .Values.tls.clientCrl }}
TANIST_CLIENT_TLS_CRL: /client-ca/ca.crl
{{- end }}
{{- end }}
{{- end }}

{{- define "tanist.variables.members" -}}
{{- $first := .Values.firstStart -}}
{{ include "tanist.variables.host" . }}
TANIST_ADDRESS: $(TANIST_NAME).{{ include "tanist.domain" . }}
TANIST_SECRET_FILE: /secrets/member-secret
TANIST_PROXY_ENABLED: "false"
{{- range $key, $value := pick $first "database" "user" "locale" "encoding" "walSegmentMb" }}
TANIST_FIRST_START_{{ snakecase $key | upper }}: {{ quote $value }}
{{- end }}
{{- if ((.Values.members.resources).requests).memory }}
TANIST_FIRST_START_MEMORY_MB: {resourceFieldRef: {resource: requests.memory, divisor: 1Mi}}
{{- end }}
# A local volume reports the size of the node's disk. The value is indirect, so that enlarging volumes replaces no pod.
TANIST_FIRST_START_WAL_VOLUME_MB: {secretKeyRef: {name: {{ include "tanist.declaredName" . }}, key: volume-mb, optional: true}}
{{- if $first.user }}
TANIST_FIRST_START_PASSWORD_FILE: /secrets/app-password
{{- end }}
{{- $parameters := (include "tanist.initialSettings" . | fromJson).parameters }}
TANIST_FIRST_START_PARAMETERS: {{ include "tanist.toml" $parameters | replace "$" "$$" | quote }}
{{- with $first.hba }}
TANIST_FIRST_START_HBA: {{ toJson . | replace "$" "$$" | quote }}
{{- end }}
{{- if or $first.sql $first.sqlSecret }}
TANIST_FIRST_START_SQL_FILES: /first-start-sql
{{- end }}
{{- range $key, $value := include "tanist.backup" . | fromYaml }}
TANIST_FIRST_START_BACKUP_{{ upper $key }}: {{ quote $value }}
{{- end }}
{{- $restore := .Values.restore | default dict }}
{{- if or $restore.repository $restore.to }}
TANIST_RESTORE_REPOSITORY: {{ required "restore.to requires restore.repository" $restore.repository | quote }}
TANIST_RESTORE_TO: {{ required "restore.repository requires restore.to" $restore.to | quote }}
{{- if $restore.existingSecret }}
TANIST_RESTORE_CREDENTIALS_FILE: /restore-secret/credentials
{{- end }}
{{- if $restore.keySecret }}
TANIST_RESTORE_KEY_FILE: /restore-key/passphrase
{{- end }}
{{- end }}
{{- end }}

{{- define "tanist.variables.proxies" -}}
{{ include "tanist.variables.host" . }}
TANIST_PROXY_METRICS_PORT: "9127"
{{- if (.Values.tls).secretName }}
TANIST_PROXY_CERT: /server-certificate/tls.crt
TANIST_PROXY_KEY: /server-certificate/tls.key
{{- end }}
{{- end }}

{{- define "tanist.variables.sidecar" -}}
{{ include "tanist.variables.host" . }}
TANIST_PROXY_LISTEN: 127.0.0.1
TANIST_PROXY_WRITE_PORT: {{ (.Values.sidecar).writePort | default 6432 | quote }}
TANIST_PROXY_READ_PORT: {{ (.Values.sidecar).readPort | default 6433 | quote }}
{{- end }}

{{- define "tanist.variables.hooks" -}}
CLUSTER: {{ include "tanist.name" . | quote }}
NAMESPACE: {{ quote .Release.Namespace }}
REPLICAS: {{ quote .Values.members.replicas }}
UPDATE_STRATEGY: {{ .Values.members.updateStrategy | default "RollingUpdate" }}
MEMBERS_SERVICE: {{ include "tanist.domain" . }}
UPDATED_SERVICE: {{ include "tanist.name" . }}-updated-{{ include "tanist.memberChecksum" . }}.{{ .Release.Namespace }}.svc
PROPOSED_SERVICE: {{ include "tanist.name" . }}-proposed-{{ include "tanist.memberChecksum" . }}.{{ .Release.Namespace }}.svc
{{- $user := .Values.firstStart.user | default "" }}
# The check leaves a declared password to the Job that applies it.
APP_USER: {{ ternary $user "" (empty (dig $user "passwordSecret" "" (.Values.roles | default dict))) | quote }}
APP_DATABASE: {{ .Values.firstStart.database | default "postgres" | quote }}
FIXED_VALUES: {{ include "tanist.checkedValues" . | quote }}
HAS_SETTINGS: {{ include "tanist.settings" . | empty | not | quote }}
HAS_DATABASES: {{ include "tanist.databases" . | empty | not | quote }}
REPOSITORY: {{ (.Values.backup).repository | default "" | quote }}
TIMEOUT_SECONDS: {{ (.Values.hooks).timeoutSeconds | default 3600 | int | quote }}
TANIST_API: http://{{ include "tanist.seeds" . | replace "," ":8008,http://" }}:8008
ADMIN_API: https://{{ include "tanist.seeds" . | replace "," ":8008,https://" }}:8008
SEEDS: {{ include "tanist.seeds" . }}
{{- end }}

{{/* Takes the root context and a component. extraEnv replaces a variable, because server-side apply rejects duplicates. */}}
{{- define "tanist.env" -}}
{{- $variables := include (print "tanist.variables." (last .)) (first .) | fromYaml -}}
{{- with $variables.Error }}{{ fail . }}{{ end -}}
{{- $extra := (get (first .).Values (last .) | default dict).extraEnv | default list -}}
{{- range $extra }}{{ $_ := unset $variables .name }}{{ end -}}
{{- $env := list -}}
{{- range $name, $value := $variables -}}
{{- $env = append $env (dict "name" $name (ternary "valueFrom" "value" (kindIs "map" $value)) $value) -}}
{{- end -}}
{{ concat $env $extra | toYaml }}
{{- end }}
