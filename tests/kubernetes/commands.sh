# shellcheck shell=bash
# Read before each block of a guide. Unlike in tools/containers, kubectl and Helm are the real programs.

# shellcheck source=tests/containers/commands.sh
. "$(dirname "${BASH_SOURCE[0]}")/../containers/commands.sh"

kubectl() { command kubectl --namespace "$NAMESPACE" "$@"; }
helm() { command helm --namespace "$NAMESPACE" "$@"; }
