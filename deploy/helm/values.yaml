# The chart's values and their defaults. You must set either `secretName` or `insecure`, and `image` if it is empty.

# An image that was built from deploy/Dockerfile, such as registry.example.com/dohle:0.9.0. In the chart of a
# release, the default is that release's image.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

# The number of nodes, at least 3. The pod NAME-0 runs node 1. Lowering it drains the last nodes first.
replicas: 3

# A Secret with the keys cluster.secret and client.properties. Clients then need TLS and a login.
secretName: ""
# Runs an open cluster instead, which anyone who can reach it can read, write and administer.
insecure: false
# More names for the nodes' certificates, which already have those of the chart's Services and external addresses.
certificateHosts: []
clusterDomain: cluster.local

# Configuration keys for every node, such as `log.retention.hours: 72`. Changing them restarts the nodes.
settings: {}
# More variables, volumes and mounts for the nodes, in Kubernetes' format. Passwords and keys must be set here.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# Each node's volume. Kubernetes does not allow these to change after the installation.
storage:
  size: 10Gi
  # If empty, the default StorageClass is used.
  className: ""

# Lets topics keep their old records in an object store. See docs/object-stores.md.
tieredStorage:
  # s3://BUCKET/PREFIX, or file:///DIRECTORY on a volume that all nodes share. If empty, no topic can be tiered.
  url: ""
  # A Secret whose keys become variables of the nodes, such as AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION.
  secretName: ""

resources:
  requests: {cpu: 100m, memory: 256Mi}

# Never places two nodes on one machine. Switch it off to try the chart on fewer machines than nodes.
onePodPerMachine: true
# Uses the pod's zone as `broker.rack`. Kubernetes copies that label from the machine to the pod since 1.35.
racksFromZones: true
nodeSelector: {}
tolerations: []
nodeAffinity: {}
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# An existing ServiceAccount for the nodes. They never call the Kubernetes API.
serviceAccountName: ""
# Alternatively, the annotations of a ServiceAccount NAME-nodes that the chart creates, such as a role for the bucket.
serviceAccountAnnotations: {}

# Gives each node a second listener and a Service for clients outside Kubernetes. It needs `secretName`.
external:
  # LoadBalancer or NodePort. If empty, there is no external access.
  type: ""
  # Each node advertises POD.DOMAIN, for which you must create a DNS record.
  domain: ""
  # Alternatively, one host name or IPv4 address for each node, in the order of the pods.
  hosts: []
  # The port of each load balancer.
  port: 9092
  # With NodePort, the port of the first pod. The other pods use the ports after it.
  firstNodePort: 30092
  # Annotations for each Service. $(POD) in a value is replaced with the name of its pod.
  annotations: {}
  # The networks that each load balancer admits. This does not cover the node ports behind it.
  loadBalancerSourceRanges: []

# Serves the schema registry on port 8081.
schemaRegistry:
  enabled: false

# Runs `dohle apply` after each installation and upgrade. It prunes nothing.
apply:
  # The contents of the file. Use --set-file apply.file=cluster.toml.
  file: ""
  # The files that it refers to, such as schemas, by their names.
  extraFiles: {}
  # Secrets with passwords. The key KEY of the Secret NAME is the file /run/secrets/NAME/KEY.
  secrets: []
  # Lets the file lower the retention of existing topics, which deletes records. Otherwise such a file fails.
  allowLowerRetention: false

# Creates a PodMonitor for the Prometheus operator.
podMonitor:
  enabled: false
  # The labels by which your Prometheus selects its PodMonitors.
  labels: {}
  interval: 30s
  # For a secure cluster, a Secret with the keys username, password and ca.pem.
  secretName: ""

# Admits clients only from this namespace, and from namespaces with the label dohle-client=true.
networkPolicy:
  enabled: true

# Holds a rollout while a pod is down, and refuses `kubectl scale`. Installing it needs cluster-wide rights.
admissionPolicy:
  enabled: true

rollout:
  # Gives a restarted node time to regain its leaderships and its clients before the next one stops.
  minReadySeconds: 25
  # How long an upgrade waits for the cluster to be healthy before it is refused.
  healthTimeoutSeconds: 60
  # How long a deleted pod keeps running while it cannot stop safely. If 0, this is 60 with the admission policy, and
  # 600 without it.
  stopTimeoutSeconds: 0

# Upgrades a cluster that is not healthy. This skips all hooks, and lets the rollout continue while a pod is down. Use
# it only for a repair, and switch it off afterwards. `replicas` cannot change while it is set.
force: false
