{{/* Each template takes a list of the root context and the component: "members" or "proxies". */}}

{{- define "tanist.labels" -}}
app.kubernetes.io/name: tanist
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "tanist.metadata" -}}
name: {{ (first .).Release.Name }}-{{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels: {{- include "tanist.labels" . | nindent 2 }}
{{- end }}

{{- define "tanist.pod" -}}
{{- $values := (first .).Values -}}
{{- $component := get $values (last .) -}}
{{- $selector := dict "matchLabels" (include "tanist.labels" . | fromYaml) -}}
{{- $term := dict "topologyKey" $component.topologyKey "labelSelector" $selector -}}
automountServiceAccountToken: false
{{- with $component.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
enableServiceLinks: false
imagePullSecrets: {{ toJson $values.imagePullSecrets }}
securityContext: {{- toYaml $values.podSecurityContext | nindent 2 }}
nodeSelector: {{ toJson $component.nodeSelector }}
tolerations: {{ toJson $component.tolerations }}
affinity:
  podAntiAffinity:
    {{- if eq $component.antiAffinity "required" }}
    requiredDuringSchedulingIgnoredDuringExecution: {{- list $term | toYaml | nindent 6 }}
    {{- else }}
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {{- toYaml $term | nindent 10 }}
    {{- end }}
{{- end }}

{{- define "tanist.container" -}}
{{- $values := (first .).Values -}}
image: {{ required "image is required: build one from packaging/container" $values.image | quote }}
imagePullPolicy: {{ $values.imagePullPolicy }}
resources: {{- toYaml (get $values (last .)).resources | nindent 2 }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The seeds are always the first three pods, so that adding a member restarts no other. */}}
{{- define "tanist.env" -}}
{{- $root := first . -}}
{{- $name := $root.Release.Name -}}
{{- $domain := printf "%s-members.%s.svc" $name $root.Release.Namespace -}}
- name: TANIST_CLUSTER
  value: {{ quote $name }}
- name: TANIST_SEEDS
  value: {{ $name }}-0.{{ $domain }},{{ $name }}-1.{{ $domain }},{{ $name }}-2.{{ $domain }}
- name: TANIST_PROXY_SECRET_FILE
  value: /secrets/proxy-secret
- name: TANIST_LOG_FORMAT
  value: {{ $root.Values.logFormat }}
{{- with (get $root.Values (last .)).extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}
