# shellcheck shell=bash
# Read before each block of a guide: stand-ins for Docker and Kubernetes, and the state of the previous block.

wait_until_printed() { until grep --quiet --regexp "$1" <<<"$("${@:2}" 2>&1)"; do sleep 0.5; done; }

docker() {
  case $1 in
    build) buildah build --format docker --pull-never --volume "$APT_REPOSITORY:/repository:ro" "${@:2}" ;;
    compose) DOCKER_HOST=unix:///run/podman.sock docker-compose --progress quiet "${@:2}" ;;
    *) echo "no stand-in for docker $*" >&2 && return 1 ;;
  esac
}

# Derives a stand-in for the official image of PostgreSQL 18 from the base image $1, and names it $2.
create_base_18() {
  docker build --tag "$2" - <<END
FROM $1
RUN apt-get update && apt-get install --yes postgresql-18 && rm -r /usr/lib/postgresql/15
VOLUME /var/lib/postgresql
END
}

replace_volume() {
  wait_until_printed 'Tolerates 1 host failure' docker compose exec "$1" tanist status
  docker compose rm --stop --force "$1"
  podman volume rm "tanist_$1"
  docker compose up --wait --no-deps "$1"
  wait_until_printed 'Tolerates 1 host failure' docker compose exec "$1" tanist status
}

kubectl() {
  case $* in
    "create secret generic "*" --from-file "*) cp -R "$6" "$STAGE/secret-$4" ;;
    "exec "*" -- "*) podman exec "$2" "${@:4}" ;;
    *) echo "no stand-in for kubectl $*" >&2 && return 1 ;;
  esac
}

# The test starts the pods after the block. The IDs are unknown to the image.
helm() {
  [ "$1" = install ] || { echo "no stand-in for helm $*" >&2 && return 1; }
  command helm template "${@:2}" --set podSecurityContext.runAsUser=1000650000,podSecurityContext.fsGroup=4242 \
    >"$STAGE/manifests.yaml"
}

# shellcheck disable=SC1091
[ ! -e "$STAGE/exported" ] || { . "$STAGE/exported" && cd "$PWD"; } || exit
trap 'export -p >"$STAGE/exported"' EXIT
