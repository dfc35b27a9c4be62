# shellcheck shell=bash
# Applies the declared cluster settings. /applied holds those of the last run that succeeded.

readonly REJOIN_SECONDS=90
readonly UNDO_SECONDS=90
readonly ATTEMPTS_MAX=6

# Earlier charts ignored backup.repository after the first start, so the value may be outdated.
check_repository() {
  [[ $REPOSITORY && ! -e /applied/settings.toml ]] || return 0
  local current
  current=$(tanist settings show | sed -n 's/^repository = "\(.*\)"$/\1/p')
  [[ ! $current || $current == "$REPOSITORY" ]] ||
    refuse "backup.repository is $REPOSITORY, but the cluster uses $current. No setting was changed." \
      "Upgrade once with the repository that the cluster uses."
}

# The declared settings, and the firstStart value of each key that was removed from them.
wanted_settings() {
  local line key declared applied=
  declared=$'\n'$(</declared/settings.toml)
  [[ ! -e /applied/settings.toml ]] || applied=$'\n'$(</applied/settings.toml)
  cat /declared/settings.toml
  while IFS= read -r line; do
    key=$'\n'"${line%% = *} = "
    [[ $applied != *"$key"* || $declared == *"$key"* ]] || printf '%s\n' "$line"
  done </declared/initial.toml
}

# TAN0629 means that no server validated the settings in time, which is likely just after a rolling update.
apply_settings() {
  local attempt
  for ((attempt = 0; attempt < ATTEMPTS_MAX; attempt++)); do
    sleep $((attempt * 3))
    tanist settings apply /dev/shm/settings.toml --restart --previous /applied/settings.toml 2>&1 | tee /dev/shm/output && return
    grep -q TAN0629 /dev/shm/output || break
  done
  return 1
}

settings_revision() { tanist settings show --json | grep -oP '"since": *\K\d+' | sed -n 1p; }

# Safe to repeat, because it names the revision.
restore_settings() { [[ $(settings_revision) == "$1" ]] || tanist settings undo "$1" --yes; }

if [[ $HAS_SETTINGS == false && ! -s /applied/settings.toml ]]; then
  echo "No settings are declared."
  exit
fi
# A setting may need a new mount or image, and its restart must not overlap with the replacement of a pod.
wait_until_updated
within "$REJOIN_SECONDS" tolerates_failure || echo "The cluster cannot tolerate a failure, so a restart may be refused."
check_repository
wanted_settings >/dev/shm/settings.toml
before=$(settings_revision)
if ! apply_settings; then
  # If only the restart failed, the change is stored. It would outlive a rollback, because /applied will not list it.
  within "$UNDO_SECONDS" restore_settings "$before" ||
    refuse "could not restore the previous settings." "Run 'tanist settings undo $before'."
  exit 1
fi
