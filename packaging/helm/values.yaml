# Number of nodes. A change grows the cluster, or drains and shrinks it. 0 stops all nodes and keeps their data.
# An upgrade that does not change this value keeps what `kubectl scale` has set.
replicas: 3
# Copies of each range in a new cluster. Later: dstore cluster placement --replicas.
copies: 3

image:
  repository: dstore
  # The chart's appVersion if empty.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

auth:
  # Drawn at the first install if empty.
  password: ""
  # A Secret with the keys `password` and `cluster-secret`. Required with `helm template` and Argo CD, which would draw new ones each time.
  existingSecret: ""

tls:
  # A Secret with `tls.crt`, `tls.key` and `ca.crt`. With it, the port for clients speaks only TLS.
  existingSecret: ""
  # A Secret with a client's `tls.crt` and `tls.key`, for backups and tools. With it, all clients need certificates.
  clientSecret: ""

# A node takes half of the memory limit, and starts threads according to the processor limit.
resources:
  requests: { cpu: 500m, memory: 2Gi }
  limits: { cpu: "2", memory: 2Gi }

persistence:
  size: 10Gi
  # The default class if empty.
  storageClass: ""

# Further settings of the configuration file, such as `log_level: debug`.
# A cluster whose upgrade to 0.2.0 is not final needs `migrate: true` once. Stop all its pods first, with `replicas: 0`.
settings:
  # Clients reach all nodes by the Service's address. Turn it off for clients that are given each pod's name.
  behind_proxy: true

# Lets a cluster run on fewer machines than it has copies. The loss of one machine can then lose data.
shareMachines: false

zones:
  # Make each pod's zone its place. This needs a ClusterRole that reads Kubernetes nodes.
  enabled: true
  # DoNotSchedule insists on an even spread over zones.
  whenUnsatisfiable: ScheduleAnyway

service:
  type: ClusterIP
  # PreferDualStack gives clients an address of each family.
  ipFamilyPolicy: ""
  annotations: {}

# The pods' ports are closed to all but the cluster's own pods, except for these sources. Each is a list as in a NetworkPolicy's `from`.
networkPolicy:
  enabled: true
  # Port 6379, which asks for the password. All sources if empty.
  clients: []
  # Port 9379: metrics and the console. With monitoring.podMonitor, also the pods of the Prometheus Operator's servers.
  monitoring: []
  # Port 7379: nodes outside of this release.
  peers: []

backup:
  # Where the nodes keep backups and an archive of all writes: s3://BUCKET/PREFIX, or a directory below /backup with existingClaim.
  to: ""
  # The time between two backups.
  every: 1d
  # A backup stays if it is needed to go back by this time.
  keepFor: 14d
  # A Secret with variables for the bucket, such as AWS_ACCESS_KEY_ID; or annotations that give the nodes' service account a role there.
  envSecret: ""
  serviceAccountAnnotations: {}
  # A Secret with the key `backup-key`, which encrypts the backups: openssl rand -hex 32.
  keySecret: ""
  # A PersistentVolumeClaim, mounted at /backup. With `to`, it must be ReadWriteMany.
  existingClaim: ""

  # In place of `to`: a CronJob that takes backups into `bucket` or `existingClaim`, without an archive. In cron's form, such as "17 3 * * *".
  schedule: ""
  bucket: ""
  # The CronJob also keeps so many of the newest backups. For it, keepFor may be empty.
  keep: 14
  serviceAccountName: ""
  resources:
    requests: { cpu: 100m, memory: 256Mi }

monitoring:
  # These two need the Prometheus Operator, which may select them by `labels`.
  podMonitor: false
  rules: false
  labels: {}
  # A ConfigMap for Grafana's sidecar.
  dashboard: false

# A pod stops when the cluster can spare it, usually within seconds. After this time it is killed, even if it has not drained.
terminationGracePeriodSeconds: 86400

# Any user id works, if fsGroup is set. On OpenShift, ids that are 999 are left out, so that it assigns its own.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

# For clients and probes. "[::]" stands for all addresses of a pod: IPv4, IPv6 or both.
listenAddress: "[::]"
clusterDomain: cluster.local
fullnameOverride: ""
podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
affinity: {}
