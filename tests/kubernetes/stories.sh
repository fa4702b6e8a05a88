# shellcheck shell=bash
# What a platform does to a release of the chart. No story has a command of an operator unless it is about one.

# Each story leaves the cluster whole.
STORIES=(compose from-release install values slices switchovers delete drain roll all-pods empty-volumes scale api-down node-off sites
  monitor-volumes data-volumes upgrade)

t() { kn exec "${MONITOR:-db-monitor-0}" -- pgtandem "$@"; }
holds() { t status --json | jq --exit-status "$1" >/dev/null; }
await() { within 180 holds "$1" || fail "the status never has $1"; }
primary() { t status --json | jq --raw-output .primary; }
standby() { t status --json | jq --raw-output 'first(.nodes[] | select(.role == "standby")).name'; }
of_pod() { kn get pod "$1" --output "jsonpath={.$2}"; }
is_all_ready() { kn get statefulsets --output json | jq --exit-status 'all(.items[]; .status.readyReplicas == .spec.replicas)'; }
helm_db() { in_hub helm "$1" db "${CHART:-$ROOT/deploy/chart}" --namespace "$SITE" --timeout 3m "${@:2}" >/dev/null; }

# Waits for so many nodes, three by default, and for three monitors.
whole() {
  local nodes=${1:-3}
  await "(.nodes | length) == $nodes and all(.nodes[]; .health == \"ok\" and .reported_state == .goal_state and .pg_running)
    and ([.nodes[] | select(.sync_state)] | length) == $nodes - 1 and (.sync.members | length) >= 2 and .sync.pending == null
    and .writable and .monitors.tolerates == 1 and (.monitors.monitors | length) == 3"
  within 60 is_all_ready || fail "pods are not ready"
}

# The clients run beside a standby, so that the node of the primary may fail.
begin() {
  read_uris
  CLIENT=$(of_pod "$(standby)" spec.nodeName)
  start_clients
}

# Waits by the ids: kubectl itself may wait for a new pod with the same name.
delete_pods() { # GRACE NAME...
  local ids
  ids=$(kn get pods "${@:2}" --output custom-columns=:metadata.uid --no-headers)
  kn delete pods "${@:2}" --grace-period "$1" --wait=false >/dev/null
  are_gone() { ! kn get pods --output custom-columns=:metadata.uid --no-headers | grep -Fc "$ids"; }
  within 120 are_gone || fail "pods do not end"
}

without_volumes() {
  kn delete pvc "${@/#/data-}" --wait=false >/dev/null
  delete_pods 1 "$@"
}

install_site() {
  k create namespace "$SITE" >/dev/null
  k label namespace "$SITE" pod-security.kubernetes.io/enforce=restricted >/dev/null
  install_release --set "site.name=$SITE" "$@"
}

install_release() {
  within 60 test -s "$LAB/s3.port"
  helm_db install --values "$HERE/values.yaml" --set "backup.s3.port=$(cat "$LAB/s3.port")" \
    --set-file "backup.s3.ca=$LAB/s3.crt" "$@"
}

story_compose() {
  local compose=(on docker env APP_PASSWORD=compose docker-compose --file "$ROOT/deploy/compose.yaml")
  local uri='postgres://app:compose@127.0.0.1:54321,127.0.0.1:54322,127.0.0.1:54323/app?target_session_attrs'
  "${compose[@]}" up --detach --no-build 2>"$LAB/compose.log" || fail "$(cat "$LAB/compose.log")"
  ask() { nsenter --net=/run/netns/kube-docker psql -XAtq --dbname "$uri=$1" --command "$2"; }
  within 120 ask read-write 'create table t as select 1' || fail "no client gets in: $("${compose[@]}" logs --tail 9)"
  within 60 ask standby 'select from t' || fail "no standby has the row"
  "${compose[@]}" exec -T node2 pgtandem status >/dev/null
  "${compose[@]}" logs node2 | grep -c 'database system is ready' >/dev/null || fail "the log of PostgreSQL is missing"
  echo "compose.yaml lets a client in after $SECONDS s"
}

story_install() {
  local began pid
  began=$(now)
  install_site &
  pid=$!
  commits() { read_uris && sql 'create table ledger (id uuid primary key default gen_random_uuid())'; }
  within 180 commits || { wait $pid && fail "no commit"; }
  echo "first commit after $(since "$began")"
  wait $pid
  echo "helm has returned after $(since "$began")"
  whole
  # As an application does: the Secret is mounted, and the names are resolved.
  kn create --filename "$HERE/application.yaml" >/dev/null
  kn wait --for=jsonpath='{.status.phase}'=Succeeded pod/application --timeout 60s >/dev/null || fail "$(kn logs application)"
  kn delete pod application >/dev/null
  client pgbench --initialize --scale 10 --quiet "$WRITE" 2>/dev/null
  reads 'select pg_is_in_recovery()' t || within 30 reads 'select pg_is_in_recovery()' t || fail "no standby is read"
  reads 'show work_mem' 5MB || fail "the values of postgresql are not in force"
  holds '[.nodes[].zone] | sort == ["zone1", "zone2", "zone3"]' || fail "the zones are not those of the nodes"
  holds '.sync.outside_zone and ([.monitors.monitors[].zone] | unique | length) == 3' || fail "the zones do not count"
  kn exec db-1 -- pgtandem status >/dev/null
  has_backup() { t backup list --json | jq --exit-status '.backups | length > 0'; }
  within 90 has_backup || fail "no backup: $(t status)"
  [ "$(t get formation backup-full)" = '15 2 * * 0' ] || fail "no schedule"
  client curl --silent --fail "http://$(of_pod db-0 status.podIP):8008/metrics" | grep -c ^pgtandem_ >/dev/null
  client curl --silent --fail --cacert "$LAB/$SITE.crt" --connect-to "localhost:7432:$(of_pod db-monitor-0 status.podIP):7432" \
    https://localhost:7432/metrics | grep -c ^pgtandem_ >/dev/null
  within 60 t check || fail "$(t check)"
}

# The chart and the programs of 0.5.0 are upgraded under load, in a namespace of their own.
story_from_release() {
  local SITE=former password
  git -C "$ROOT" archive --prefix released/ 529b6513:deploy/chart | tar -x -C "$LAB"
  CHART=$LAB/released install_site --set site.name=,backup.s3.path=/former,image=localhost/pgtandem:released
  whole
  read_uris
  sql 'create table ledger (id uuid primary key default gen_random_uuid())'
  client pgbench --initialize --scale 1 --quiet "$WRITE" 2>/dev/null
  password=$(secret password)
  begin
  helm_db upgrade --reuse-values --set image=localhost/pgtandem:1
  kn rollout status statefulset db db-monitor --timeout 300s >/dev/null
  whole
  verdict
  holds "all(.monitors.monitors[]; .machine)" || fail "the monitors are not new"
  [ "$(secret password)" = "$password" ] || fail "the password has changed"
  [[ $(secret pgx-uri) == *verify-full*connect_timeout=2\&target_session_attrs=* ]] || fail "the Secret has no URI for pgx"
  [ "$(kn get secret db-app db-secrets --output yaml | grep -c Prune=false)" = 2 ] || fail "Argo CD would prune the Secrets"
  k delete namespace $SITE --timeout 180s >/dev/null
}

# As with Argo CD, which applies none.
story_slices() {
  local service
  kn delete endpointslice db-rw db-ro >/dev/null
  read_uris
  within 30 sql 'select 1' || fail "the Service leads nowhere: $(t status)"
  within 30 leads_to_standbys || fail "the Service for reads is not restored"
  # The return of one Service leaves the warning of the other.
  warned() { echo "[.warnings[] | capture(\"the Service db-(?<it>r.) \").it] | sort == [$1]"; }
  for service in db-rw db-ro; do
    kn get service $service --output json | jq 'del(.metadata.resourceVersion, .metadata.uid)' >"$LAB/$service.json"
  done
  kn delete service db-rw db-ro >/dev/null
  await "$(warned '"ro", "rw"')"
  kn create --filename "$LAB/db-rw.json" >/dev/null
  await "$(warned '"ro"')"
  kn create --filename "$LAB/db-ro.json" >/dev/null
  await "$(warned '')"
  helm_db upgrade --reuse-values
  sql 'select 1' >/dev/null
}

story_values() {
  local first='hostssl app app 192.0.2.1/32 scram-sha-256' last='hostssl app app 192.0.2.0/24 reject'
  helm_db upgrade --reuse-values --set "hba={$first,$last}"
  t hba show | tr '\n' ' ' | grep -c "$first.*$last" >/dev/null || fail "the rules are not in order: $(t hba show)"
  in_hub helm rollback db 1 --namespace "$SITE" >/dev/null
  ! t hba show | grep -c "$first" >/dev/null || fail "a rollback has left a rule"
  ! helm_db upgrade --reuse-values --set app.user=another 2>/dev/null || fail "app.user cannot be changed"
  kn logs job/db-secrets 2>/dev/null | grep -c 'app.user differs' >/dev/null || fail "$(kn logs job/db-secrets)"
  kn delete job db-secrets >/dev/null
}

# Prints when an address first answers /primary for a later epoch.
first_answer() { # ADDRESS EPOCH
  # shellcheck disable=SC2016 # for the shell of the client
  client timeout 60 bash -c 'until [[ $(curl --silent --fail --max-time 0.3 "http://$0:8008/primary") =~ \"epoch\":([0-9]+) ]] &&
    ((BASH_REMATCH[1] > $1)); do sleep 0.02; done; echo "${EPOCHREALTIME/[.,]/}"' "$@"
}

story_switchovers() {
  local round next epoch address delays=()
  begin
  address=$(service db-rw)
  for ((round = 0; round < ${ROUNDS:-3}; round++)); do
    read -r epoch next < <(t status --json | jq --raw-output '"\(.epoch) \(first(.nodes[] | select(.role == "standby")).name)"')
    first_answer "$(of_pod "$next" status.podIP)" "$epoch" >"$LAB/pod" &
    local pod=$!
    first_answer "$address" "$epoch" >"$LAB/service" &
    t switchover --to "$next" >/dev/null 2>&1 || fail "no switchover to $next"
    wait $pod $!
    delays+=($((($(cat "$LAB/service") - $(cat "$LAB/pod")) / 1000)))
    whole
    within 30 leads_to_standbys || fail "the Service for reads has the primary"
    # kube-proxy applies changes once a second.
    sleep 1
  done
  echo "the Service follows the pod after ms: $(printf '%s\n' "${delays[@]}" | sort -n | xargs)"
  verdict
}

leads_to_standbys() {
  [ "$(kn get endpointslice db-ro --output json | jq --compact-output '[.endpoints[].addresses[]] | sort')" = \
    "$(t status --json | jq --compact-output '[.nodes[] | select(.role == "standby").host] | sort')" ]
}

story_delete() {
  begin
  delete_pods -1 "$(primary)"
  whole
  verdict
}

story_drain() {
  local node
  node=$(of_pod "$(primary)" spec.nodeName)
  begin
  k drain "$node" --delete-emptydir-data --timeout 120s >/dev/null 2>&1 || fail "$node cannot be drained"
  writes_go_on
  k uncordon "$node" >/dev/null
  whole
  verdict
}

story_roll() {
  begin
  kn rollout restart statefulset db db-monitor >/dev/null
  kn rollout status statefulset db db-monitor --timeout 180s >/dev/null
  whole
  verdict
}

story_all_pods() {
  local started
  begin
  delete_pods "${GRACE:-5}" db-{0,1,2} db-monitor-{0,1,2}
  writes_go_on
  local written=$EPOCHSECONDS
  started=$(kn get pods --output json | jq '[.items[].status.containerStatuses[].state.running.startedAt // empty | fromdate] | max')
  echo "writes $((written - started)) s after the start of the last container"
  whole
  verdict
}

story_empty_volumes() {
  local pod began id
  begin
  for pod in "$(standby)" "$(primary)"; do
    id=$(t status --json | jq '[.nodes[].id] | max')
    began=$(now)
    without_volumes "$pod"
    await "any(.nodes[]; .id > $id)"
    whole
    echo "$pod is whole after $(since "$began")"
  done
  for pod in ${EMPTIED_MONITORS:-db-monitor-0}; do
    began=$(now)
    without_volumes "$pod"
    MONITOR=$pod whole
    echo "$pod is whole after $(since "$began")"
  done
  verdict
}

story_scale() {
  begin
  helm_db upgrade --reuse-values --set nodes.count=4
  whole 4
  t check | grep -c 'run on the same machine' >/dev/null || fail "two nodes share a machine without a warning"
  helm_db upgrade --reuse-values --set nodes.count=3
  whole
  # Its volume has the identity of a node that was forgotten.
  helm_db upgrade --reuse-values --set nodes.count=4
  whole 4
  helm_db upgrade --reuse-values --set nodes.count=3
  whole
  verdict
}

story_api_down() {
  local epoch address pod pid back
  begin
  epoch=$(t status --json | jq .epoch) address=$(service db-rw) pod=$(primary)
  t set node "$(standby)" candidate-priority 60 >/dev/null 2>&1
  local next node
  next=$(of_pod "$(standby)" status.podIP) node=$(of_pod "$pod" spec.nodeName)
  pid=$(on "$node" pgrep --oldest --exact pgtandem-keeper)
  "$HERE/cluster" api STOP
  on "$node" kill -KILL "$pid"
  first_answer "$next" "$epoch" >/dev/null || { "$HERE/cluster" api CONT && fail "no failover"; }
  "$HERE/cluster" api CONT
  back=$(now)
  first_answer "$address" "$epoch" >/dev/null
  echo "the Service is right $(since "$back") after the return of the API server"
  t set node "$(primary)" candidate-priority 50 >/dev/null 2>&1
  whole
  verdict
}

story_node_off() {
  local node
  node=$(of_pod "$(primary)" spec.nodeName)
  begin
  "$HERE/cluster" off "${node#n}"
  writes_go_on
  "$HERE/cluster" on "${node#n}"
  whole
  verdict
}

# Eight commands, with the installation of the first site.
story_sites() {
  local rows='insert into ledger select from generate_series(1, 10)' count='select count(*) from ledger' expected
  kn exec db-0 -- pgtandem-keeper site-key >"$LAB/tokyo.key"
  SITE=osaka install_site --set-file "site.key=$LAB/tokyo.key"
  read_uris
  sql "$rows"
  expected=$(($(sql "$count") + 10))
  SITE=osaka await '[.nodes[].reported_state] | sort == ["secondary", "secondary", "standby_leader"]'
  t site shutdown >/dev/null
  SITE=osaka t site promote --timeout 120 >/dev/null
  SITE=osaka read_uris
  within 30 sql 'select 1' || fail "the Service of osaka leads to no primary"
  sql "$rows"
  t site start >/dev/null
  # The segment would be archived after a minute.
  SITE=osaka kn exec "$(SITE=osaka primary)" -- psql -XAtqc 'select pg_switch_wal()' >/dev/null
  read_uris
  within 120 reads "$count" "$expected" || fail "tokyo has $(read_sql "$count") of $expected rows"
  await '[.nodes[].reported_state] | sort == ["secondary", "secondary", "standby_leader"]'
  echo "tokyo follows osaka, and has all rows"
  in_hub helm uninstall db --namespace tokyo >/dev/null
  SITE=osaka
  whole
}

story_monitor_volumes() {
  local started='select pg_postmaster_start_time()' before
  begin
  before=$(sql "$started")
  without_volumes db-monitor-{0,1,2}
  whole
  [ "$(sql "$started")" = "$before" ] || fail "PostgreSQL was restarted"
  verdict
}

story_data_volumes() {
  local ids rows segment
  read_uris
  rows=$(sql 'select count(*) from ledger')
  segment=$(kn exec "$(primary)" -- psql -XAtqc 'select pg_walfile_name(pg_switch_wal())')
  is_archived() { kn exec "$(primary)" -- psql -XAtqc "select 1 from pg_stat_archiver where last_archived_wal >= '$segment'" | grep -c 1; }
  within 90 is_archived || fail "$segment is not archived"
  ids=$(t status --json | jq --compact-output '[.nodes[].id]')
  without_volumes db-{0,1,2}
  await '([.warnings[] | select(contains("check that the disk is mounted"))] | length) == 3 and all(.nodes[]; .health == "bad")'
  holds "[.nodes[].id] == $ids" || fail "a node was replaced"
  kn exec db-0 -- test ! -e /var/lib/pgtandem/data/PG_VERSION || fail "there is an empty cluster"
  echo "all nodes wait"

  in_hub helm uninstall db --namespace "$SITE" >/dev/null
  kn delete pvc -l app.kubernetes.io/instance=db >/dev/null
  install_release --set restore.stanza=main,backup.stanza=second
  read_uris
  within 60 reads 'select count(*) from ledger' "$rows" || fail "the backups have $(read_sql 'select count(*) from ledger') of $rows rows"
  echo "a new cluster has all rows from the backups"
}

story_upgrade() {
  begin
  t upgrade --to 16
  t upgrade finish
  whole
  await 'all(.nodes[]; .pg_version | startswith("16")) and .upgrade == null'
  helm_db upgrade --reuse-values --set image=localhost/pgtandem:16 --wait
  kn rollout status statefulset db db-monitor --timeout 300s >/dev/null
  whole
  for monitor in db-monitor-{0,1,2}; do
    [ "$(kn exec "$monitor" -- cat /var/lib/pgtandem/monitor/pgdata/PG_VERSION)" = 16 ] || fail "$monitor has not moved its database"
  done
  verdict
}
