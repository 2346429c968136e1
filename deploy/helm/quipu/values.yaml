# Number of nodes. Three survive the loss of one node, and five survive the loss of two.
replicas: 3

# Required. No image is published, so build and push your own. See docs/guides/kubernetes.md.
image:
  repository: ""
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The chart refers to existing Secrets, and nodes reload them without a restart.
peer:
  # Required. A Secret whose key "secret" holds the shared secret of the nodes.
  secretName: ""
auth:
  # A Secret whose key "tokens.json" holds a file from "quipu token create". Required unless insecure is true.
  secretName: ""
  # Run without tokens. Every client that can reach a pod is then an administrator.
  insecure: false
  # With insecure: host names that HTTP clients use, besides the names of the Service and the pods.
  allowedHosts: []
tls:
  # A Secret of type kubernetes.io/tls. It enables TLS for HTTP and the Redis protocol.
  secretName: ""

service:
  type: ClusterIP
  annotations: {}

# The volume of each node. Kubernetes does not allow changing these values after installation.
storage:
  size: 10Gi
  # Empty selects the default storage class.
  className: ""

# A node derives its --memory-limit from limits.memory.
resources:
  requests:
    cpu: "1"
    memory: 2Gi
  limits:
    memory: 2Gi

# "required" puts each pod on a different machine. "preferred" also allows fewer machines than pods.
antiAffinity: required
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
podAnnotations: {}

clusterDomain: cluster.local
logFormat: json
# Further flags for "quipu serve", such as --flush=off.
extraArgs: []
