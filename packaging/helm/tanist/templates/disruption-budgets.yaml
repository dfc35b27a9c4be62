{{- range list "members" "proxies" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "tanist.metadata" (list $ .) | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tanist.labels" (list $ .) | nindent 6 }}
{{- end }}
