# See docs/handbook/kubernetes.md.

# The name of the cluster and of its Service is fullnameOverride, RELEASE-nameOverride, or else the release name.
# It cannot change after the installation.
fullnameOverride: ""
nameOverride: ""
# Added to every object and pod.
commonLabels: {}

# Required: an image built from packaging/container, with a tag or digest.
# It must contain the cluster's major version of PostgreSQL. A new cluster has the newest one in the image.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# An existing Secret with the keys `member-secret`, `proxy-secret` and, if firstStart.user is set, `app-password`.
# The default is the name of the cluster.
secretName: ""

# text or json
logFormat: text

# Cluster settings, in the shape of `tanist settings show`. Every upgrade applies them, and restarts PostgreSQL if
# necessary. A key that you remove returns to its value in firstStart, or else to its default. Keys that were never
# listed are left alone. A list such as hba is replaced as a whole. memory_mb and wal_volume_mb keep their last value.
#   settings:
#     parameters: {work_mem: 8MB}
#     backup: {keep_full: 4}
settings: {}

# Roles and databases by name. Every installation and upgrade creates or updates them; removing one drops nothing.
# passwordSecret names an existing Secret, and a key whose default is `password`. login defaults to true with a password.
# With connect, PUBLIC can no longer connect. See docs/handbook/roles-and-databases.md.
#   roles:
#     billing: {passwordSecret: {name: billing, key: password}, memberOf: [analysts]}
#     analysts: {login: false}
#   databases:
#     billing: {owner: billing, extensions: [citext], connect: [analysts]}
roles: {}
databases: {}

# Applied when the cluster is created. A later change is refused. See docs/handbook/first-start.md.
firstStart:
  # Empty strings create no database or role.
  database: app
  user: app
  locale: C.UTF-8
  encoding: UTF8
  walSegmentMb: 4
  parameters: {}
  hba: []
  # SQL that the superuser runs in the database, or else an existing Secret whose keys *.sql run in name order.
  sql: ""
  sqlSecret: ""

# A repository is an s3://, azure:// or gs:// address, or a directory that all members share through members.extraVolumes.
# existingSecret names a Secret whose key `credentials` is the credentials file.
# keySecret names a Secret whose key `passphrase` encrypts the repository.
backup:
  # Every upgrade applies it. Clearing it turns backups off.
  repository: ""
  # Mounted as /backup-secret/credentials.
  existingSecret: ""
  # Mounted as /backup-key/passphrase.
  keySecret: ""

# Creates the cluster from the repository of another one. Once the cluster exists, these can only be cleared.
restore:
  repository: ""
  # A time with a time zone, an LSN, a backup label, a restore point, or latest.
  to: ""
  existingSecret: ""
  keySecret: ""

# The members' service account, whose workload identity gives access to the backup repository. It needs no permissions.
serviceAccount:
  create: false
  # With create, the default is the name of the cluster.
  name: ""
  annotations: {}

tls:
  # A Secret with the keys `tls.crt` and `tls.key`, which the proxies present to clients.
  secretName: ""
  # A Secret whose key `ca.crt` is the CA of client certificates, for members and proxies.
  clientCaSecret: ""
  # Whether that Secret also has a revocation list, in the key `ca.crl`.
  clientCrl: false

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
  # The same as serviceAccount.name.
  serviceAccountName: ""
  # At least 3. Run `tanist member remove` before lowering it.
  replicas: 3
  # With OnDelete, an upgrade replaces no member until you delete its pod.
  updateStrategy: RollingUpdate
  # AlwaysAllow lets a drain evict members that are not ready, even a lagging standby that the quorum needs.
  unhealthyPodEvictionPolicy: IfHealthyBudget
  # Enlarge the volume claims before raising this. The class cannot change.
  storageSize: 10Gi
  storageClassName: ""
  shmSize: 256Mi
  # Time for a replaced member to rejoin the synchronous standbys before the next one stops.
  # Kubernetes before 1.34 ignores it.
  minReadySeconds: 10
  # The replication lag, such as 64MB, up to which a standby is ready. The default is 1MB.
  readinessLag: ""
  # Covers a switchover and the shutdown checkpoint.
  terminationGracePeriodSeconds: 300
  # A new cluster sizes its memory settings from the memory request.
  # You can add a CPU limit. The agent has priority over PostgreSQL within it, so overload slows the queries.
  resources:
    requests:
      cpu: 500m
      memory: 1Gi
  # required or preferred: at most one pod for each value of topologyKey.
  antiAffinity: required
  topologyKey: kubernetes.io/hostname
  # required, preferred or none: spread the pods evenly over the values of topology.kubernetes.io/zone.
  zoneSpread: preferred
  # labelSelector defaults to these pods. A constraint on zones replaces zoneSpread.
  topologySpreadConstraints: []
  nodeAffinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  # The host key a.b_c is the variable TANIST_A_B_C.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  extraContainers: []

proxies:
  # Can be 0 if every application has a sidecar.
  replicas: 2
  unhealthyPodEvictionPolicy: AlwaysAllow
  # How long a terminating proxy accepts connections while Kubernetes removes it from the Service.
  preStopSeconds: 5
  resources:
    requests:
      cpu: 100m
      memory: 128Mi
  antiAffinity: preferred
  topologyKey: kubernetes.io/hostname
  zoneSpread: preferred
  topologySpreadConstraints: []
  nodeAffinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  initContainers: []
  extraContainers: []

# The proxy that the template "tanist.sidecar" adds to a pod of a parent chart. It listens on 127.0.0.1.
sidecar:
  writePort: 6432
  readPort: 6433
  # The default is proxies.resources.
  resources: {}
  extraEnv: []

# The Jobs that check an upgrade and apply the settings, roles and databases. They have the members' node selector and
# tolerations.
hooks:
  # false skips the check, so an upgrade can stop the database or have no effect.
  check: true
  # How long to wait for the members before applying the settings. Helm's --timeout also applies.
  timeoutSeconds: 3600
  # The default is proxies.resources.
  resources: {}
  podLabels: {}
  podAnnotations: {}
  extraEnv: []

# The Service for applications, which selects the proxies.
service:
  type: ClusterIP
  writePort: 6432
  readPort: 6433
  annotations: {}
  loadBalancerSourceRanges: []
  loadBalancerClass: ""
  # Local preserves the addresses of external clients for the access rules.
  externalTrafficPolicy: ""

# Scrapes the members and the proxies. Requires the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
