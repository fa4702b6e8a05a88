# The manual's page on Kubernetes describes these values.

# Required: the image that deploy/Dockerfile builds, with its tag.
image: ""
imagePullPolicy: IfNotPresent
imagePullSecrets: []

nodes:
  count: 3
  # One node has no copy and no failover, so it needs this confirmation.
  allowSingle: false
  storage: {size: 10Gi, class: ""}
  # With a limit of memory, a new cluster is sized for the limits.
  resources: {}
  nodeSelector: {}
  tolerations: []
  # Further variables of pgtandem-keeper, as in a container.
  env: []

monitors:
  # 1, 3 or 5. It cannot be changed by an upgrade.
  count: 3
  storage: {size: 2Gi, class: ""}
  resources: {}
  nodeSelector: {}
  tolerations: []
  env: []

# The role and the database that a new cluster begins with. An upgrade cannot change them.
app:
  user: app
  database: app
  # By default the password is random. Else give it here, or name a Secret with the key `password`.
  password: ""
  passwordSecret: ""
  # Where applications mount their Secret. Its URIs name the authority there.
  mountPath: /etc/pgtandem-app

# A Secret with the four files of `pgtandem secrets create`. By default a Job creates it once.
existingSecret: ""

# Arguments of `pgtandem set formation`. `default` resets a setting.
formation:
  forget-after: 1h
# Settings of PostgreSQL, for `pgtandem config set`. `default` removes one.
postgresql: {}
# A list of lines of pg_hba.conf. It replaces all rules of `pgtandem hba`, even if it is empty.
hba:
# Names for the certificates beside those of the two Services.
certificateNames: []

# Pods are spread over all machines that `nodeSelector` admits, also those that are drained or tainted. With true, only
# over those that take pods now, so two nodes or two monitors may stay on one machine after a drain.
shareMachines: false

zones:
  # Where topology.kubernetes.io/zone is read: none; node, which needs a ClusterRole; or pod, if the cluster copies the
  # label there. With zones, commits wait for a standby in another one.
  source: none

backup:
  # With a bucket, WAL is archived and backups are taken.
  s3:
    bucket: ""
    endpoint: ""
    port: 443
    region: ""
    # host or path.
    uriStyle: host
    # By default /NAMESPACE/RELEASE.
    path: ""
    # Give both keys here, or name a Secret with `access-key` and `secret-key`.
    accessKey: ""
    secretKey: ""
    keysSecret: ""
    # The server's authority as PEM, if it is not a public one.
    ca: ""
  # Google Cloud Storage, in place of s3.
  gcs:
    bucket: ""
    path: ""
    # A Secret with the key of a service account as `key.json`.
    keySecret: ""
  # Azure Blob Storage, in place of s3.
  azure:
    account: ""
    container: ""
    path: ""
    # A Secret with the account's shared key as `key`.
    keySecret: ""
  # The name of this cluster below the path. Each new cluster needs its own.
  stanza: main
  full: 15 2 * * 0
  incremental: 15 2 * * 1-6
  retention: 4
  # When a standby restores the newest backup for a test, or none. Its volume needs room for a second copy.
  verify: 15 5 * * 0
  # Further options of pgBackRest, such as repo1-s3-key-type: web-id.
  options: {}

# A new cluster begins with the backups of another stanza below the same path.
restore:
  stanza: ""
  # Such as 2026-01-31 12:00:00+00. By default all that is archived.
  toTime: ""

site:
  # Declares this cluster as one of two sites.
  name: ""
  # With the output of `pgtandem-keeper site-key` of the other site, it begins as a standby cluster.
  key: ""

services:
  # Of the pods' addresses: IPv4 or IPv6.
  ipFamily: IPv4
  clusterDomain: cluster.local

metrics:
  # A PodMonitor for the Prometheus operator. The pods have the annotations prometheus.io/* in any case.
  podMonitor: false

networkPolicy:
  enabled: true
  # Who may reach PostgreSQL, and who the ports with metrics and health checks: lists like `from`. Empty: everyone.
  clients: []
  observers: []

serviceAccountAnnotations: {}

# The ids are those of the user postgres in the image.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 999
  runAsGroup: 999
  fsGroup: 999
  # The default would walk through all files at each start.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
