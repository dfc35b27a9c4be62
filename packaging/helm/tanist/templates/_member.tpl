{{- define "tanist.memberChecksum" -}}
{{ include "tanist.memberPod" . | fromYaml | toJson | sha256sum | trunc 10 }}
{{- end }}

{{- define "tanist.memberPod" -}}
{{- $members := list . "members" -}}
{{- $first := .Values.firstStart -}}
{{- /* These Secrets are optional, so that a missing one does not keep the database from starting. */ -}}
{{- $optional := dict
  "backup-secret" (.Values.backup).existingSecret "backup-key" (.Values.backup).keySecret
  "restore-secret" (.Values.restore).existingSecret "restore-key" (.Values.restore).keySecret -}}
{{- $metadata := include "tanist.podMetadata" $members | fromYaml -}}
{{- with $first.sql }}{{ $_ := set $metadata.annotations "tanist/sql-checksum" (sha256sum . | trunc 8) }}{{ end -}}
metadata: {{ toJson $metadata }}
spec:
  {{- include "tanist.pod" $members | nindent 2 }}
  {{- include "tanist.placement" $members | nindent 2 }}
  {{- /* An omitted name would keep the previous account, through the deprecated field serviceAccount. */}}
  serviceAccountName: {{ include "tanist.serviceAccountName" . | default "default" | quote }}
  terminationGracePeriodSeconds: {{ .Values.members.terminationGracePeriodSeconds }}
  {{- with .Values.members.initContainers }}
  initContainers: {{ toJson . }}
  {{- end }}
  containers:
    - name: tanist
      {{- include "tanist.container" $members | nindent 6 }}
      args: [run]
      env:
        - {name: TANIST_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        {{- include "tanist.env" $members | nindent 8 }}
      ports:
        - {name: postgres, containerPort: 5432}
        - {name: api, containerPort: 8008}
        - {name: peers, containerPort: 8009}
      # /liveness passes while a member waits for the seeds, is cloned, is restored or recovers.
      startupProbe:
        httpGet: {path: /liveness, port: api}
        periodSeconds: 2
        timeoutSeconds: 5
        failureThreshold: 300
      livenessProbe:
        httpGet: {path: /liveness, port: api}
        periodSeconds: 10
        timeoutSeconds: 5
        failureThreshold: 6
      # Until the cluster exists, all pods but the first are ready, so that an update reaches the first.
      readinessProbe:
        httpGet: {path: "/readiness?founding=ok{{ with .Values.members.readinessLag }}&lag={{ . }}{{ end }}", port: api}
        periodSeconds: 2
        timeoutSeconds: 5
      volumeMounts:
        - {name: data, mountPath: /var/lib/tanist}
        - {name: secrets, mountPath: /secrets, readOnly: true}
        - {name: shm, mountPath: /dev/shm}
        {{- range $name, $secret := $optional }}
        {{- if $secret }}
        - {name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true}
        {{- end }}
        {{- end }}
        {{- if or $first.sql $first.sqlSecret }}
        - {name: first-start-sql, mountPath: /first-start-sql, readOnly: true}
        {{- end }}
        {{- if (.Values.tls).clientCaSecret }}
        - {name: client-ca, mountPath: /client-ca, readOnly: true}
        {{- end }}
        {{- with .Values.members.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.members.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    - name: secrets
      secret:
        secretName: {{ include "tanist.secretName" . }}
        defaultMode: 288 # 0440
        items:
          - {key: member-secret, path: member-secret}
          - {key: proxy-secret, path: proxy-secret}
          {{- if $first.user }}
          - {key: app-password, path: app-password}
          {{- end }}
    - name: shm
      emptyDir: {medium: Memory, sizeLimit: {{ quote .Values.members.shmSize }}}
    {{- range $name, $secret := $optional }}
    {{- if $secret }}
    - name: {{ $name }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 288, optional: true}
    {{- end }}
    {{- end }}
    {{- if $first.sql }}
    - name: first-start-sql
      secret:
        secretName: {{ include "tanist.declaredName" . }}
        defaultMode: 288
        optional: true
        items: [{key: first-start.sql, path: first-start.sql}]
    {{- else if $first.sqlSecret }}
    - name: first-start-sql
      secret: {secretName: {{ quote $first.sqlSecret }}, defaultMode: 288, optional: true}
    {{- end }}
    {{- if (.Values.tls).clientCaSecret }}
    - name: client-ca
      secret: {{ include "tanist.clientCa" . }}
    {{- end }}
    {{- with .Values.members.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
