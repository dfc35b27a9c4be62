# shellcheck shell=bash
# Refuses an upgrade that would stop the database or have no effect. /declared still holds the previous values.

readonly SETTLE_SECONDS=20
readonly KUBECTL="kubectl -n $NAMESPACE"
status=

check_name() {
  [[ ! -e /declared/name || $(</declared/name) == "$CLUSTER" ]] ||
    refuse "cannot rename the cluster $(</declared/name) to $CLUSTER: it would start with empty volumes." \
      "Revert fullnameOverride and nameOverride."
}

check_image() {
  [[ $HAS_SETTINGS == false ]] || tanist settings apply --help &>/dev/null ||
    refuse "the image is too old to apply settings and backup.repository." "Upgrade the image together with the chart."
  [[ $HAS_DATABASES == false ]] || tanist databases apply --help &>/dev/null ||
    refuse "the image is too old to apply roles and databases." "Upgrade the image together with the chart."
}

# A cluster that this pod cannot see must not be taken for one that does not exist.
check_no_cluster() {
  local address ordinal code=0
  for address in $(addresses "$MEMBERS_SERVICE"); do
    timeout 5 bash -c ": </dev/tcp/$address/8008" 2>/dev/null && code=0 || code=$?
    ((code == 124)) || break
  done
  ((code != 124)) || refuse "connections to the members time out." "Allow the hook pods to reach ports 5432, 8008 and 8009."
  for ordinal in 0 1 2; do
    ! is_ready "$ordinal" || refuse "could not read the status of the cluster." "$(tanist status 2>&1)"
  done
}

check_fixed_values() {
  local entry key remedy
  for entry in $FIXED_VALUES; do
    key=${entry%=*}
    [[ -e /declared/$key && $(<"/declared/$key") != "${entry#*=}" ]] || continue
    case $key in
    firstStart.parameters | firstStart.hba) remedy="Revert it, and set settings.${key#*.} instead." ;;
    firstStart.database | firstStart.user | firstStart.sql*) remedy="Revert it, and use roles, databases or 'tanist psql'." ;;
    restore.*) remedy="Restore into a new release, or first delete the StatefulSet and its volume claims." ;;
    *) remedy="Revert it, or move the data to a new release." ;;
    esac
    refuse "$key has changed, but applies only when the cluster is created." "$remedy" \
      "If the cluster was created with the new value, upgrade once with hooks.check=false."
  done
}

# Only a running primary tells the cluster's version, because a standby may have missed an upgrade.
check_major_version() {
  [[ $status =~ \"leader\":\"([^\"]+) ]] || return 0
  local major installed
  major=$(health_document "${BASH_REMATCH[1]}" | grep -oP '"server_version": *\K\d+(?=\d{4})') || return 0
  installed=$(find / -xdev -name pg_ctl -type f -exec {} --version \; 2>/dev/null | grep -oP 'PostgreSQL\) \K\d+' | sort -nu) || true
  # An image without any version gets its programs from a volume, which this pod does not mount.
  [[ ! $installed ]] || grep -qx "$major" <<<"$installed" ||
    refuse "the cluster runs PostgreSQL $major, but the image has only ${installed//$'\n'/ and }." \
      "Use an image with version $major. To move to a newer one, deploy an image with both, and then run:" \
      "  $KUBECTL exec -it $CLUSTER-0 -- tanist upgrade --to VERSION"
}

check_password() {
  [[ $APP_USER && -e /declared/name && -e /secrets/app-password && $status =~ \"leader\":\"([^\"]+) ]] || return 0
  local answer
  answer=$(PGPASSWORD=$(</secrets/app-password) PGDATABASE=$APP_DATABASE PGCONNECT_TIMEOUT=10 \
    psql -Xw -h "${BASH_REMATCH[1]}.$MEMBERS_SERVICE" -U "$APP_USER" -c '' 2>&1) || true
  [[ $answer != *'password authentication failed'* ]] ||
    refuse "app-password in the Secret is not the password of the role $APP_USER." \
      "Correct the Secret, set roles.$APP_USER.passwordSecret to apply it at every upgrade," \
      "set firstStart.user to \"\" if the role is managed elsewhere, or change the password:" \
      "  $KUBECTL exec -it $CLUSTER-0 -- tanist psql -c '\\password $APP_USER'"
}

has_no_surplus() {
  local ordinal
  removals=()
  read_status || return 1
  for ordinal in $(member_ordinals); do
    ((ordinal < REPLICAS)) || removals+=("  $KUBECTL exec $CLUSTER-0 -- tanist member remove $CLUSTER-$ordinal")
  done
  ((${#removals[@]} == 0))
}

# Kubernetes replaces the highest ordinal first, whatever the state of the others. That member may therefore be
# down, as it is after a faulty upgrade. With the feature gate MaxUnavailableStatefulSet, no ready pod is replaced
# while another is down, so this check is stricter than necessary.
can_replace_members() {
  local ordinal last
  down=()
  ! tolerates_failure || return 0
  last=$(member_ordinals | tail -n 1)
  for ((ordinal = 0; ordinal < last || ordinal < 2; ordinal++)); do
    is_ready "$ordinal" || down+=("$CLUSTER-$ordinal")
  done
  ((${#down[@]} == 0 && last >= 2))
}

# The second Service was created just now, so the DNS may not have it yet.
stops_no_member() { is_rolled_out "$UPDATED_SERVICE" || is_rolled_out "$PROPOSED_SERVICE"; }

is_tolerable() { can_replace_members || stops_no_member; }

check_name
check_image
# The status needs a token only if api.read_token_file is set.
if ! read_status && ! { log_in && read_status; }; then
  check_no_cluster
  echo "No cluster is running, so any value may change."
  exit
fi
check_major_version
check_fixed_values
check_password
within "$SETTLE_SECONDS" has_no_surplus ||
  refuse "members.replicas=$REPLICAS would stop members that still count toward the quorum. Remove them first:" "${removals[@]}"
if [[ $UPDATE_STRATEGY == RollingUpdate ]] && ! stops_no_member; then
  [[ $status != *'"paused":true'* ]] ||
    refuse "this upgrade replaces the primary, but automatic failover is paused." "Run 'tanist resume' first."
  within "$SETTLE_SECONDS" is_tolerable ||
    refuse "this upgrade stops each member in turn, which the cluster cannot tolerate. Not ready: ${down[*]:-$CLUSTER-2}." \
      "Repair the cluster first. If these values are the repair, also in a rollback, pass them to 'helm upgrade'" \
      "with members.updateStrategy=OnDelete, and delete the failed pod."
fi
echo "The upgrade can proceed."
