{{- $members := list . "members" -}}
{{- $backup := .Values.backup | default dict -}}
{{- $restore := .Values.restore | default dict -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,36}$" .Release.Name) }}
{{- fail "the release name must begin with a letter and have at most 37 lowercase letters, digits and hyphens" }}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "tanist.labels" $members | nindent 4 }}
spec:
  serviceName: {{ .Release.Name }}-members
  replicas: {{ .Values.members.replicas }}
  # No member becomes ready alone, so they must start together. Updates still replace one at a time.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.members.minReadySeconds }}
  selector:
    matchLabels: {{- include "tanist.labels" $members | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tanist.labels" $members | nindent 8 }}
      annotations: {{ toJson .Values.members.podAnnotations }}
    spec:
      {{- include "tanist.pod" $members | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.members.terminationGracePeriodSeconds }}
      containers:
        - name: tanist
          {{- include "tanist.container" $members | nindent 10 }}
          args: [run]
          env:
            - name: TANIST_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: TANIST_ADDRESS
              value: $(TANIST_NAME).{{ .Release.Name }}-members.{{ .Release.Namespace }}.svc
            - name: TANIST_SECRET_FILE
              value: /secrets/member-secret
            - name: TANIST_PROXY_ENABLED
              value: "false"
            {{- range $key, $value := omit .Values.firstStart "parameters" "hba" }}
            - name: TANIST_FIRST_START_{{ snakecase $key | upper }}
              value: {{ quote $value }}
            {{- end }}
            {{- if .Values.firstStart.user }}
            - name: TANIST_FIRST_START_PASSWORD_FILE
              value: /secrets/app-password
            {{- end }}
            {{- with .Values.firstStart.parameters }}
            {{- $pairs := list }}
            {{- range $key, $value := . }}
            {{- $pairs = append $pairs (printf "%s = %s" (toJson $key) (toJson $value)) }}
            {{- end }}
            - name: TANIST_FIRST_START_PARAMETERS
              value: {{ printf "{%s}" (join ", " $pairs) | quote }}
            {{- end }}
            {{- with .Values.firstStart.hba }}
            - name: TANIST_FIRST_START_HBA
              value: {{ toJson . | quote }}
            {{- end }}
            {{- with $backup.repository }}
            - name: TANIST_FIRST_START_BACKUP_REPOSITORY
              value: {{ quote . }}
            {{- end }}
            {{- if $backup.existingSecret }}
            - name: TANIST_FIRST_START_BACKUP_CREDENTIALS_FILE
              value: /backup-secret/credentials
            {{- end }}
            {{- if $backup.keySecret }}
            - name: TANIST_FIRST_START_BACKUP_KEY_FILE
              value: /backup-key/passphrase
            {{- end }}
            {{- if or $restore.repository $restore.to }}
            - name: TANIST_RESTORE_REPOSITORY
              value: {{ required "restore.to requires restore.repository" $restore.repository | quote }}
            - name: TANIST_RESTORE_TO
              value: {{ required "restore.repository requires restore.to" $restore.to | quote }}
            {{- if $restore.existingSecret }}
            - name: TANIST_RESTORE_CREDENTIALS_FILE
              value: /restore-secret/credentials
            {{- end }}
            {{- if $restore.keySecret }}
            - name: TANIST_RESTORE_KEY_FILE
              value: /restore-key/passphrase
            {{- end }}
            {{- end }}
            {{- include "tanist.env" $members | nindent 12 }}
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
          readinessProbe:
            httpGet: {path: /readiness, port: api}
            periodSeconds: 2
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /var/lib/tanist}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            - {name: shm, mountPath: /dev/shm}
            {{- if $backup.existingSecret }}
            - {name: backup-secret, mountPath: /backup-secret, readOnly: true}
            {{- end }}
            {{- if $restore.existingSecret }}
            - {name: restore-secret, mountPath: /restore-secret, readOnly: true}
            {{- end }}
            {{- if $backup.keySecret }}
            - {name: backup-key, mountPath: /backup-key, readOnly: true}
            {{- end }}
            {{- if $restore.keySecret }}
            - {name: restore-key, mountPath: /restore-key, readOnly: true}
            {{- end }}
            {{- with .Values.members.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: secrets
          secret:
            secretName: {{ .Values.secretName | default .Release.Name | quote }}
            defaultMode: 288 # 0440
            items:
              - {key: member-secret, path: member-secret}
              - {key: proxy-secret, path: proxy-secret}
              {{- if .Values.firstStart.user }}
              - {key: app-password, path: app-password}
              {{- end }}
        - name: shm
          emptyDir: {medium: Memory, sizeLimit: {{ quote .Values.members.shmSize }}}
        {{- /* These are optional, so that a missing Secret does not keep the database from starting. */}}
        {{- with $backup.keySecret }}
        - name: backup-key
          secret: {secretName: {{ quote . }}, defaultMode: 288, optional: true}
        {{- end }}
        {{- with $backup.existingSecret }}
        - name: backup-secret
          secret: {secretName: {{ quote . }}, defaultMode: 288, optional: true}
        {{- end }}
        {{- with $restore.keySecret }}
        - name: restore-key
          secret: {secretName: {{ quote . }}, defaultMode: 288, optional: true}
        {{- end }}
        {{- with $restore.existingSecret }}
        - name: restore-secret
          secret: {secretName: {{ quote . }}, defaultMode: 288, optional: true}
        {{- end }}
        {{- with .Values.members.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.members.storageClassName }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .Values.members.storageSize }}
