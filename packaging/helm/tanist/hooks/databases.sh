# shellcheck shell=bash
# Applies the declared roles and databases.

readonly RETRY_SECONDS=5

# These codes mean that the cluster is starting, or that its primary is changing.
apply_databases() {
  local deadline=$((SECONDS + TIMEOUT_SECONDS))
  until tanist databases apply /declared/databases.toml 2>&1 | tee /dev/shm/output; do
    grep -qE 'TAN0003|TAN0201|TAN0472' /dev/shm/output && ((SECONDS < deadline)) || return 1
    sleep "$RETRY_SECONDS"
  done
}

wait_until_updated
apply_databases
