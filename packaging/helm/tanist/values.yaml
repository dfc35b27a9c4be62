# The release name is the name of the cluster. See docs/handbook/kubernetes.md.

# Required: an image built from packaging/container, with a tag or digest.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# An existing Secret with the keys `member-secret`, `proxy-secret` and, if firstStart.user is set, `app-password`.
# The default is the release name.
secretName: ""

# text or json
logFormat: text

# Applied once, when the cluster is created. See docs/handbook/first-start.md.
firstStart:
  # Empty strings create no database or role.
  database: app
  user: app
  locale: C.UTF-8
  encoding: UTF8
  walSegmentMb: 4
  parameters: {}
  hba: []

# A repository is an s3://, azure:// or gs:// address, or a directory that all members share through members.extraVolumes.
# existingSecret names a Secret whose key `credentials` is the credentials file.
# keySecret names a Secret whose key `passphrase` encrypts the repository.
backup:
  # Applied once, when the cluster is created. Later, use `tanist settings set backup.repository=...`.
  repository: ""
  # Mounted as /backup-secret/credentials.
  existingSecret: ""
  # Mounted as /backup-key/passphrase.
  keySecret: ""

# Creates the cluster from the repository of another one. Ignored once the cluster exists.
restore:
  repository: ""
  # A time with a time zone, an LSN, a backup label, a restore point, or latest.
  to: ""
  existingSecret: ""
  keySecret: ""

# Any user ID works, but it must not change once the volumes exist. Set the IDs to null if the platform assigns them.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

members:
  # An existing service account, whose workload identity gives access to the backup repository.
  serviceAccountName: ""
  # At least 3. Run `tanist member remove` before lowering it.
  replicas: 3
  # Kubernetes does not allow these two to change after the installation.
  storageSize: 10Gi
  storageClassName: ""
  shmSize: 256Mi
  # Time for a replaced member to rejoin the synchronous standbys before the next one stops.
  minReadySeconds: 10
  # Covers a switchover and the shutdown checkpoint.
  terminationGracePeriodSeconds: 300
  # You can add a CPU limit. The agent has priority over PostgreSQL within it, so overload slows the queries.
  resources:
    requests:
      cpu: 500m
      memory: 1Gi
  # required or preferred: at most one pod for each value of topologyKey.
  antiAffinity: required
  topologyKey: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  # The host key a.b_c is the variable TANIST_A_B_C.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

proxies:
  replicas: 2
  # How long a terminating proxy accepts connections while Kubernetes removes it from the Service.
  preStopSeconds: 5
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
  antiAffinity: preferred
  topologyKey: kubernetes.io/hostname
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []

# The Service for applications, which selects the proxies.
service:
  type: ClusterIP
  writePort: 6432
  readPort: 6433
  annotations: {}

# Scrapes the members. Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
