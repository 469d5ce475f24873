# Number of nodes. Three tolerate the loss of one. 0 stops the cluster and keeps its data.
replicas: 3
# To lower `replicas`, drain the nodes that it removes and name them here, such as [warren-3].
drainedNodes: []

# Name of the objects and prefix of the node names. Default: from the name of the release.
fullnameOverride: ""

image:
  repository: warren
  # Default: the chart's appVersion.
  tag: ""
  # Default: Always for the tag `latest`, otherwise IfNotPresent.
  pullPolicy: ""
imagePullSecrets: []

# The administrator that a new cluster starts with. It has all permissions in the virtual host /.
auth:
  username: admin
  # Default: a random password, in the Secret NAME-admin.
  password: ""
  # A Secret with the keys `username` and `password`, in place of the two values above.
  existingSecret: ""
  # Start even if that Secret is missing. A new cluster then has only the local user guest.
  optional: false

# Certificates for the connections between nodes. By default, the chart generates them.
tls:
  # A Secret with ca.pem, and with POD.pem and POD.key for each pod.
  existingSecret: ""
  certManager:
    enabled: false
    # Default: a new CA for this release. Anyone who can get a certificate from the issuer can join
    # the cluster. The issuer must provide ca.crt.
    issuerRef: {}

clientTls:
  # A Secret with tls.crt and tls.key. Opens AMQPS on 5671, HTTPS on 15671 and streams on 5551.
  existingSecret: ""

stream:
  # Opens the stream protocol on 5552, for clients inside the Kubernetes cluster.
  enabled: false

# Each of these opens the first port, and with `clientTls` also the second.
mqtt: {enabled: false}        # 1883, 8883
stomp: {enabled: false}       # 61613, 61614
webMqtt: {enabled: false}     # 15675, 15676
webStomp: {enabled: false}    # 15674, 15673

# Definitions that the nodes import at startup.
definitions:
  # YAML, or JSON text from `--set-file definitions.content=FILE`. A change restarts the pods.
  content: ""
  # A Secret whose keys end in .json, in place of `content`.
  existingSecret: ""

# Sections of warren.toml. They are stored in a ConfigMap, so pass secrets through `extraEnv`.
config:
  log:
    format: json

# Nodes connect to UDP port 7671, and to one port per shard thread from this one.
firstThreadPort: 7672

# How long a pod that is being deleted waits until no quorum depends on it.
preStopTimeoutSeconds: 600

podDisruptionBudget:
  enabled: true

zones:
  # Spreads the pods over zones, and tells each node the zone in its pod's label.
  enabled: true
  topologyKey: topology.kubernetes.io/zone
  # With DoNotSchedule, a pod stays pending if it cannot be spread evenly.
  whenUnsatisfiable: ScheduleAnyway

# These cannot change after the installation.
persistence:
  size: 20Gi
  # Default: the cluster's default class.
  storageClass: ""

service:
  type: ClusterIP
  annotations: {}

# A continuous backup to S3-compatible storage outside the site.
backup:
  enabled: false
  # s3://BUCKET/PREFIX. Each new or restored cluster needs a new one.
  destination: ""
  interval: 5s
  keep: 24h
  # How long a rollout keeps the old follower. A full backup that takes longer leaves a gap.
  overlapSeconds: 30
  # A Secret with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL.
  s3Secret: ""
  # A Secret with backup.key, from `openssl rand -base64 32`. Keep a copy outside the site.
  keySecret: ""
  # A Secret with ca.crt, if the storage has a private CA.
  caSecret: ""
  # A Secret with an administrator's `username` and `password`. Default: the one of `auth`.
  loginSecret: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}

# Both need the Prometheus Operator. Set the labels that your Prometheus selects.
serviceMonitor:
  enabled: false
  interval: 15s
  # Also scrape the metrics of each queue.
  queues: false
  labels: {}
# The rules cover all Warren clusters of a Prometheus, so enable them in one release only.
alerts:
  enabled: false
  labels: {}

resources:
  requests: {cpu: "1", memory: 1Gi}
  limits: {memory: 2Gi}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "15672"
  prometheus.io/path: /metrics
podLabels: {}
nodeSelector: {}
# Default: prefer a different machine for each pod.
affinity: {}
tolerations: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
