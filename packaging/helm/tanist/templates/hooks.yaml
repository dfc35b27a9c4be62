{{- $name := include "tanist.name" . -}}
{{- $hooks := list . "hooks" -}}
{{- /* The first start applies backup.repository itself, so an installation without settings does not wait. */ -}}
{{- $jobs := dict "apply" (print (ternary "" "post-install," (empty .Values.settings)) "post-upgrade,post-rollback") -}}
{{- if dig "check" true (.Values.hooks | default dict) }}{{ $_ := set $jobs "check" "pre-upgrade,pre-rollback" }}{{ end -}}
{{- $databases := include "tanist.databases" . -}}
{{- /* A rollback would bring back old passwords and logins. */ -}}
{{- if $databases }}{{ $_ := set $jobs "databases" "post-install,post-upgrade" }}{{ end -}}
# A Secret, because settings and SQL can contain passwords.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "tanist.declaredName" . }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "tanist.labels" $hooks | nindent 4 }}
data:
  name: {{ b64enc $name | quote }}
  settings.toml: {{ include "tanist.settings" . | b64enc | quote }}
  initial.toml: {{ include "tanist.initialSettings" . | fromJson | include "tanist.settingLines" | b64enc | quote }}
  databases.toml: {{ b64enc $databases | quote }}
  volume-mb: {{ div (include "tanist.bytes" .Values.members.storageSize) 1048576 | toString | b64enc | quote }}
  first-start.sql: {{ .Values.firstStart.sql | default "" | b64enc | quote }}
  {{- range $key, $checksum := include "tanist.fixedValues" . | fromYaml }}
  {{ $key }}: {{ b64enc $checksum | quote }}
  {{- end }}
---
# Replaced only after the settings were applied. It tells the next upgrade which keys were removed.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-applied-settings
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "tanist.labels" $hooks | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
data:
  settings.toml: {{ include "tanist.settings" . | b64enc | quote }}
{{- range $job, $events := $jobs }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "tanist.labels" $hooks | nindent 4 }}
  annotations:
    helm.sh/hook: {{ $events }}
    # Before the hooks of a parent chart, such as a schema migration. The databases follow the record of the applied
    # settings, which has the same weight and sorts first, so that their failure does not lose it.
    helm.sh/hook-weight: {{ ternary "-1" "-2" (eq $job "databases") | quote }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata: {{- include "tanist.podMetadata" $hooks | nindent 6 }}
    spec:
      {{- include "tanist.pod" (list $ "members") | nindent 6 }}
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: {{ $job }}
          {{- include "tanist.container" $hooks | nindent 10 }}
          command:
            - bash
            - -c
            {{- /* Kubernetes reduces $$ to $, and would otherwise expand $(NAME). */}}
            - | {{- print ($.Files.Get "hooks/cluster.sh") ($.Files.Get (printf "hooks/%s.sh" $job)) | replace "$" "$$" | nindent 14 }}
          env: {{- include "tanist.env" $hooks | nindent 12 }}
          volumeMounts:
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: declared, mountPath: /declared, readOnly: true}
            - {name: applied, mountPath: /applied, readOnly: true}
            {{- if eq $job "databases" }}
            - {name: passwords, mountPath: /passwords, readOnly: true}
            {{- end }}
      # Argo CD also runs the check before the installation, when none of these may exist.
      volumes:
        - name: secrets
          secret: {secretName: {{ include "tanist.secretName" $ }}, defaultMode: 288, optional: true}
        - name: declared
          secret: {secretName: {{ include "tanist.declaredName" $ }}, defaultMode: 288, optional: true}
        - name: applied
          secret: {secretName: {{ $name }}-applied-settings, defaultMode: 288, optional: true}
        {{- if eq $job "databases" }}
        - name: passwords
          projected: {defaultMode: 288, sources: {{ include "tanist.passwords" $ }}}
        {{- end }}
{{- end }}
