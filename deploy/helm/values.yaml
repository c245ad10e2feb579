# docs/operate/kubernetes.md explains the chart. values.schema.json refuses unknown values.

# Required. The project publishes no image: build deploy/Dockerfile, and push it to your registry.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# Objects have the name of the release, and RELEASE-quorate in a dependency. The name cannot change after the install.
# Gives RELEASE-NAME.
nameOverride: ""
# Gives the whole name.
fullnameOverride: ""

# An admission policy makes a rollout wait while a pod is not ready. It needs Kubernetes 1.30, and rights on the whole cluster.
rolloutGuard: true
updateStrategy:
  # OnDelete: a pod gets changes only when you delete it.
  type: RollingUpdate
  rollingUpdate:
    # Pods with a lower number stay as they are.
    partition: 0

# An odd number. Remove a member from the cluster before you lower it.
replicas: 3
# Members that start within this time after `helm install` may begin the cluster.
firstStartWindow: 1h
# Follows the names of the members, as in prod.svc.cluster.local. Set it if clients in other namespaces need these names.
domain: ""

storage:
  # Kubernetes refuses a later change of the size and of the class.
  size: 8Gi
  class: ""
  # The data directory in the volume. A restore goes into another one.
  directory: data

# The budget for caches and write buffers is half of the requested memory, or a quarter of a limit. settings.memory-bytes wins.
resources:
  requests: {cpu: 250m, memory: 512Mi}

placement:
  # Members avoid each other in this kind of domain. topology.kubernetes.io/zone spreads them over zones.
  topologyKey: kubernetes.io/hostname
  # true: a member waits rather than share a domain.
  required: false
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# A new cluster has TLS and access control. `helm install` makes the Secrets that these two values do not name.
# `helm template` needs both, or openAccess. `helm upgrade` keeps the Secrets of a release, and adds none to an open one.
# The name of a Secret with ca.crt, and member.crt and member.key or tls.crt and tls.key.
tlsSecret: ""
# The name of a Secret whose entry `password` is the first password of root. Commands in the pods log in with it.
rootPasswordSecret: ""
# More names and addresses for the certificate that the chart makes, such as that of a load balancer.
tlsHosts: []
# false: only the members use TLS with each other. Passwords and values of clients then cross the network in plain text.
clientTls: true
# true: the chart makes no Secrets, and each program that reaches a new cluster may read and change everything.
openAccess: false

networkPolicy:
  # Only members may reach the peer port 2380. All other ports stay open.
  enabled: false
  # Further sources for the peer port, such as observers, in the form of a NetworkPolicy's `from`.
  extraPeers: []

# Lets pods log in with the tokens of their service accounts that have this audience, such as quorate. See docs/operate/jwt.md.
serviceAccountAudience: ""

# The Service has these ports besides the client port 2379.
ports:
  zookeeper: false # 2181
  consul: false # 8500
  eureka: false # 8761
  dns: false # 8600

backups:
  # Such as s3://bucket/prefix.
  url: ""
  # Public keys of age.
  recipients: []
  # The name of a Secret whose entries become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""
  interval: 1h
  keep: 24

monitoring:
  # These two need the Prometheus Operator.
  podMonitor: false
  rules: false
  # A ConfigMap for the sidecar of Grafana.
  dashboard: false
  # Labels by which Prometheus selects the first two.
  labels: {}

# Other settings of docs/reference/settings.md, such as quota-bytes: 4GiB. A change restarts the members one by one.
settings: {}

# More variables of the members, in the forms of a container's env and envFrom.
extraEnv: []
extraEnvFrom: []

# Labels of all objects. The label `app` belongs to the chart.
commonLabels: {}
service:
  annotations: {}
headlessService:
  annotations: {}
serviceAccountName: ""
podLabels: {}
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  fsGroup: 379
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
# For files that settings name, such as zookeeper-sasl-file.
extraVolumes: []
extraVolumeMounts: []

# `quorate agent` on each node. Pods reach that of their own node at NAME-agent, with the ports 8500 and 8600.
agent:
  enabled: false
  # Also serve at the address of the node. The pod security levels baseline and restricted forbid this.
  hostPorts: false
  # In a secured release, a Job adds the user NAME-agent. This names a Secret with its `password`; otherwise the chart makes one.
  passwordSecret: ""
  # The name of a Secret with the entry `token`, which the agent uses instead of that user.
  tokenSecret: ""
  # Such a Secret for DNS, and for requests without a token.
  defaultTokenSecret: ""
  # Services of each node, in the form of Consul's service files. A Secret holds them.
  services: []
  # More flags of `quorate agent`.
  flags: []
  extraEnv: []
  podLabels: {}
  podAnnotations: {}
  service:
    annotations: {}
  resources:
    requests: {cpu: 20m, memory: 64Mi}
  nodeSelector: {}
  tolerations: []
