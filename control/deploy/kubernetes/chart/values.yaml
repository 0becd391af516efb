# Required: the image that you have built from the Dockerfile, with its tag.
image: ""
imagePullSecrets: []

# Required: the under-store at /, such as s3://bucket/prefix. It is fixed at the first start.
root: ""
# Its options, such as `aws_region: eu-central-1`. Keys belong in `envFrom`.
rootOptions: {}

# A Secret whose key `token` has 64 hexadecimal digits. Without it the chart creates one.
tokenSecret: ""

# For all pods: credentials of under-stores, and volumes with folders to mount.
serviceAccountName: ""
envFrom: []
volumes: []
volumeMounts: []

master:
  # Each needs a node of its own. Before you lower it, remove the last ones with `citius masters rm`.
  replicas: 3
  # Further options of `citius master`.
  args: []
  # The volume with the log.
  storage: { size: 10Gi, className: "" }
  resources:
    requests: { cpu: 1, memory: 1Gi }
  seccompProfile: { type: RuntimeDefault }
  nodeSelector: {}
  tolerations: []

worker:
  # At most one runs on a node.
  replicas: 2
  # A pod requests a core for each shard and one more, and the sum of both sizes as its memory.
  shards: 1
  cacheMiB: 4096
  overheadMiB: 1024
  # Further options of `citius worker`, such as --tier=ssd=/var/lib/citius/ssd:100GiB.
  args: []
  # A stopping worker saves its files for --stop-timeout (30 s), and then waits for its journal. A kill may lose data.
  terminationGracePeriodSeconds: 300
  # The volume at /var/lib/citius, with the worker's id and its journal.
  storage: { size: 20Gi, className: "" }
  # The default profiles forbid io_uring, so shards use epoll.
  seccompProfile: { type: RuntimeDefault }
  nodeSelector: {}
  tolerations: []
