# shellcheck shell=bash
# Functions for the other scripts. Each Job runs this file followed by one of them.
set -euo pipefail

refuse() {
  printf '%s\n' "error: $1" "${@:2}" >&2
  exit 1
}

# within SECONDS COMMAND...
within() {
  local deadline=$((SECONDS + $1))
  until "${@:2}"; do
    ((SECONDS < deadline)) || return 1
    sleep 1
  done
}

addresses() { { getent ahosts "$1" || true; } | cut -d ' ' -f 1 | sort -u; }

# Whether every running member has the pod template of this revision, so that Kubernetes will stop none of them.
# Takes a Service that selects this template.
is_rolled_out() {
  local updated
  updated=$(addresses "$1")
  [[ $updated && $updated == "$(addresses "$MEMBERS_SERVICE")" ]]
}

log_in() {
  TANIST_CLUSTER=$CLUSTER TANIST_SEEDS=$SEEDS TANIST_SECRET_FILE=/secrets/member-secret TANIST_NAME=hook \
    tanist export credentials /dev/shm/api &>/dev/null || return 1
  export TANIST_TOKEN_FILE=/dev/shm/api/token TANIST_API_CA_FILE=/dev/shm/api/ca.crt TANIST_API=$ADMIN_API
}

# Waits until the members run this revision's pods, and logs in.
wait_until_updated() {
  echo "Waiting for the members."
  [[ $UPDATE_STRATEGY == OnDelete ]] || within "$TIMEOUT_SECONDS" is_rolled_out "$UPDATED_SERVICE" ||
    refuse "not all members were updated."
  within "$TIMEOUT_SECONDS" log_in || refuse "the cluster is not running." "See the log of $CLUSTER-0."
}

# The image has no JSON parser, so the status is searched as text without white space.
read_status() { status=$(tanist status --json 2>/dev/null | tr -d ' \n'); }

tolerates_failure() { read_status && [[ $status == *'"may_fail":'[1-9]* ]]; }

member_ordinals() { grep -oP "\"api\":\"$CLUSTER-\K\d+(?=\.)" <<<"$status" | sort -nu; }

is_ready() { tanist health --api "http://$CLUSTER-$1.$MEMBERS_SERVICE:8008" &>/dev/null; }

# The image has no HTTP client. /health needs no token.
health_document() (
  exec 3<>"/dev/tcp/$1.$MEMBERS_SERVICE/8008" && printf 'GET /health HTTP/1.0\r\n\r\n' >&3 && timeout 10 cat <&3
)
