{{- if .Values.serviceMonitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{- include "tanist.metadata" (list . "members") | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "tanist.labels" (list . "members") | nindent 6 }}
  endpoints:
    - port: api
      path: /metrics
      interval: {{ .Values.serviceMonitor.interval }}
      honorLabels: true
      # The alerting rules expect these labels, also for a member that is down.
      relabelings:
        - {action: replace, targetLabel: job, replacement: tanist}
        - {action: replace, targetLabel: cluster, replacement: {{ quote .Release.Name }}}
{{- end }}
