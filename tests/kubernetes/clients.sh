# shellcheck shell=bash
# The applications of the stories. They use the URIs of the chart's Secret, from the network of a node.

# The namespace of the release, and the node whose network the clients use.
SITE=${SITE:-tokyo}
CLIENT=n1
CLIENTS=()

now() { echo "${EPOCHREALTIME/[.,]/}"; }
since() { awk -v us=$(($(now) - $1)) 'BEGIN { printf "%.1f s", us / 1e6 }'; }
fail() { echo "failed: $*" >&2 && exit 1; }
kn() { k --namespace "$SITE" "$@"; }
secret() { kn get secret db-app --output "jsonpath={.data.${1//./\\.}}" | base64 -d; }
service() { kn get service "$1" --output 'jsonpath={.spec.clusterIP}'; }

# Reads the Secret. Outside a pod, the name of the Service is not resolved, but it is still verified.
read_uris() {
  secret ca.crt >"$LAB/$SITE.crt"
  WRITE="$(secret uri)&sslrootcert=$LAB/$SITE.crt&hostaddr=$(service db-rw)"
  READ="$(secret read-uri)&sslrootcert=$LAB/$SITE.crt&hostaddr=$(service db-ro)"
}

client() { nsenter --net="/run/netns/kube-$CLIENT" "$@"; }
sql() { client psql -XAtq --dbname "$WRITE" --command "$1"; }
read_sql() { client psql -XAtq --dbname "$READ" --command "$1"; }
reads() { [ "$(read_sql "$1")" = "$2" ]; }

# Starts a writer that notes each acknowledged row, and pgbench. Both connect again after an error.
start_clients() {
  : >"$LAB/acknowledged"
  local row="insert into ledger default values returning id, extract(epoch from clock_timestamp()) \\watch 0.05"
  repeat "echo '$row' | psql -XAtq --dbname \"\$0\" >>$LAB/acknowledged"
  repeat "pgbench --no-vacuum --client 2 --rate 50 --time 600 \"\$0\" >/dev/null"
  within 30 test -s "$LAB/acknowledged" || fail "no row is acknowledged"
}

repeat() { # COMMAND
  setsid nsenter --net="/run/netns/kube-$CLIENT" bash -c "while :; do $1; sleep 0.1; done" "$WRITE" 2>/dev/null &
  CLIENTS+=($!)
}

stop_clients() {
  local pid
  for pid in "${CLIENTS[@]}"; do { kill -- "-$pid"; wait "$pid"; } 2>/dev/null || true; done
  CLIENTS=()
}

has_written_since() { tail -n 2 "$LAB/acknowledged" | awk -F '|' -v us="$1" '$2 * 1e6 > us { found = 1 } END { exit !found }'; }
writes_go_on() { within 120 has_written_since "$(now)" || fail "no write is acknowledged any more"; }

# Ends the clients, compares their rows with the table, and prints the pauses.
verdict() {
  writes_go_on
  stop_clients
  local rows lost
  rows=$(grep -E '^[0-9a-f-]{36}\|[0-9]+\.[0-9]{6}$' "$LAB/acknowledged")
  lost=$(comm -23 <(cut -d '|' -f 1 <<<"$rows" | sort) <(sql 'select id from ledger' | sort) | wc -l)
  awk -F '|' -v lost="$lost" 'NR > 1 && $2 - last > 0.4 { pauses = pauses sprintf(" %.1f", $2 - last) } { last = $2 }
    END { printf "%d rows, %d lost; pauses in s:%s\n", NR, lost, pauses ? pauses : " none" }' <<<"$rows"
  [ "$lost" = 0 ] || fail "acknowledged rows are lost"
}
