{{- $proxies := list . "proxies" -}}
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "tanist.metadata" $proxies | nindent 2 }}
spec:
  replicas: {{ .Values.proxies.replicas }}
  strategy:
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  selector:
    matchLabels: {{- include "tanist.labels" $proxies | nindent 6 }}
  template:
    metadata:
      labels: {{- include "tanist.labels" $proxies | nindent 8 }}
      annotations: {{ toJson .Values.proxies.podAnnotations }}
    spec:
      {{- include "tanist.pod" $proxies | nindent 6 }}
      # A proxy drains for up to 30 seconds.
      terminationGracePeriodSeconds: {{ add .Values.proxies.preStopSeconds 40 }}
      containers:
        - name: tanist
          {{- include "tanist.container" $proxies | nindent 10 }}
          args: [proxy]
          env: {{- include "tanist.env" $proxies | nindent 12 }}
          ports:
            - {name: write, containerPort: 6432}
            - {name: read, containerPort: 6433}
          # A proxy stays ready without a primary, because it holds the clients during a failover.
          readinessProbe:
            tcpSocket: {port: write}
            periodSeconds: 2
            timeoutSeconds: 5
          lifecycle:
            preStop:
              exec:
                command: [sleep, {{ quote .Values.proxies.preStopSeconds }}]
          volumeMounts:
            - {name: data, mountPath: /var/lib/tanist}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- with .Values.proxies.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: data
          emptyDir: {}
        - name: secrets
          secret:
            secretName: {{ .Values.secretName | default .Release.Name | quote }}
            defaultMode: 288 # 0440
            items:
              - {key: proxy-secret, path: proxy-secret}
        {{- with .Values.proxies.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
