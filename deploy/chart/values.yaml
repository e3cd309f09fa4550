# For the `condition` of a chart that depends on this one. The templates do not read it.
enabled: true

# The name of the StatefulSet and its service. The default comes from the name of the release. Never change it later.
fullnameOverride: ""

# The number of nodes. Three survive the loss of one. A single one keeps one copy of each file.
replicas: 3

image:
  # The image is in no public registry. Push it to yours, and name it here.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The name of a Secret with the keys GOSSIP_CDN_SECRET, GOSSIP_CDN_ROOT_KEY and GOSSIP_CDN_ROOT_SECRET. Without one, the
# chart generates these at the first installation. Set it if you deploy the output of `helm template`, as Argo CD does,
# because that would generate new secrets every time.
existingSecret: ""

# Further variables for all nodes, such as `S3_BUCKET: app,logs`. `gossip-cdn node --help` lists them.
env: {}

# The text of a setup file with buckets, keys, sites and webhooks: `--set-file setup=setup.toml`. It goes into a
# ConfigMap, so write its secrets as `{ from_env = "NAME" }`.
setup: ""
# The names of the Secrets that have those variables.
setupSecrets: []
# The files that it reads with `from_file`, by their names: `--set-file 'setupFiles.jwks\.json=jwks.json'`. They go into
# the same ConfigMap.
setupFiles: {}

# The names under which clients reach the nodes, apart from those of the service.
hosts: []

storage:
  size: 100Gi
  # Empty means the cluster's default class.
  className: ""

service:
  type: ClusterIP
  port: 7701
  annotations: {}

ingress:
  enabled: false
  className: ""
  # Many controllers limit the size of uploads, unless an annotation lifts that limit.
  annotations: {}
  # The names that it leads to the nodes, which may include those of sites. The default is the list `hosts` above.
  hosts: []
  # As in an Ingress: `[{ secretName: files-tls, hosts: [files.example.org] }]`
  tls: []

# Replaces the pod's whole security context, which by default has 65532 as the user and the group of the volume.
# OpenShift chooses those itself, so use `{ runAsNonRoot: true, fsGroupChangePolicy: OnRootMismatch }` there.
podSecurityContext: {}

# The security context of the container.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }

# Further volumes and their mounts, as in a pod, for example for backups or a certificate.
extraVolumes: []
extraVolumeMounts: []

resources:
  requests:
    cpu: 250m
    memory: 512Mi

# With `required`, each pod needs a machine of its own. `preferred` also works in a smaller cluster.
antiAffinity: required

clusterDomain: cluster.local
nodeSelector: {}
tolerations: []
podAnnotations: {}
podLabels: {}
priorityClassName: ""
# An existing service account. Its token is not mounted.
serviceAccountName: ""
