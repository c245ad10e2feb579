#!/usr/bin/env bash
# Builds deploy/Dockerfile with podman, and runs the image: image.sh PROGRAM WORK_DIRECTORY CACHE_DIRECTORY [RELEASED_PROGRAM RELEASED_FOLDER].
# With a released program and its folder in tests/released, it tests only the upgrade from that release.
# It needs what engine.sh needs, and the programs of `scripts/foreign-clients CACHE_DIRECTORY kubernetes`.
set -euo pipefail
here="$(cd "$(dirname "$0")" && pwd)"
mkdir -p "$2"
program="$(realpath "$1")" work="$(realpath "$2")" cache="$(realpath "$3")" released="${4:-}"
export LC_ALL=C MDBOOK="${MDBOOK:-$cache/mdbook/bin/mdbook}"
PATH="$cache/kubernetes-helm/bin:$cache/kubernetes-client/bin:$cache/kubernetes-server/bin:$PATH"

base="$("$here/debian.sh" "$work" "$cache")"
"$here/../../scripts/package" "$program" "$work/packages"
parts=(build secured single compose chart silent_dns)
if [ -n "$released" ]; then
    "$here/../../scripts/package" "$released" "$work/released"
    tar --extract --file "$5/deploy.tar.xz" --directory "$work/released"
    parts=(compose_upgrade upgrade)
fi
exec "$here/engine.sh" "$work/engine" "$cache" timeout --foreground 15m "$here/containers.sh" "$program" "$work" "$base" "${parts[@]}"
