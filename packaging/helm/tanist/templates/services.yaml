apiVersion: v1
kind: Service
metadata:
  name: {{ include "tanist.name" . | quote }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "tanist.labels" (list . "proxies") | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  {{- range $key, $value := pick .Values.service "loadBalancerSourceRanges" "loadBalancerClass" "externalTrafficPolicy" }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector: {{- include "tanist.selector" (list . "proxies") | nindent 4 }}
  ports:
    - {name: write, port: {{ .Values.service.writePort }}, targetPort: write}
    - {name: read, port: {{ .Values.service.readPort }}, targetPort: read}
---
apiVersion: v1
kind: Service
metadata: {{- include "tanist.metadata" (list . "members") | nindent 2 }}
spec:
  clusterIP: None
  # Members must find each other to become ready.
  publishNotReadyAddresses: true
  selector: {{- include "tanist.selector" (list . "members") | nindent 4 }}
  ports:
    - {name: postgres, port: 5432, targetPort: postgres}
    - {name: api, port: 8008, targetPort: api}
    - {name: peers, port: 8009, targetPort: peers}
---
# Separate from the Service for applications, so that a load balancer does not publish the metrics.
apiVersion: v1
kind: Service
metadata: {{- include "tanist.metadata" (list . "proxies") | nindent 2 }}
spec:
  clusterIP: None
  selector: {{- include "tanist.selector" (list . "proxies") | nindent 4 }}
  ports:
    - {name: metrics, port: 9127, targetPort: metrics}
{{- range $purpose := list "updated" "proposed" }}
{{- if or (eq $purpose "updated") (dig "check" true ($.Values.hooks | default dict)) }}
---
# Resolves to the members that have the current pod template. The hooks follow a rolling update through it, and so
# need no access to the Kubernetes API. The name changes with the template, so that no cached answer is mistaken.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "tanist.name" $ }}-{{ $purpose }}-{{ include "tanist.memberChecksum" $ }}
  namespace: {{ quote $.Release.Namespace }}
  labels: {{- include "tanist.labels" (list $ "members") | nindent 4 }}
  {{- if eq $purpose "proposed" }}
  # The check runs before the other Service is created, but after a revert the members may already have this template.
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
    helm.sh/hook-weight: "-3"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
  {{- end }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tanist.selector" (list $ "members") | nindent 4 }}
    tanist/checksum: {{ include "tanist.memberChecksum" $ | quote }}
  ports:
    - {name: peers, port: 8009, targetPort: peers}
{{- end }}
{{- end }}
