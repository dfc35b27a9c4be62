apiVersion: v1
kind: Service
metadata:
  name: {{ quote .Release.Name }}
  namespace: {{ quote .Release.Namespace }}
  labels: {{- include "tanist.labels" (list . "proxies") | nindent 4 }}
  annotations: {{ toJson .Values.service.annotations }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "tanist.labels" (list . "proxies") | nindent 4 }}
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
  selector: {{- include "tanist.labels" (list . "members") | nindent 4 }}
  ports:
    - {name: postgres, port: 5432, targetPort: postgres}
    - {name: api, port: 8008, targetPort: api}
    - {name: peers, port: 8009, targetPort: peers}
