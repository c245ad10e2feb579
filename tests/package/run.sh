#!/usr/bin/env bash
# Tests the packages in a fresh Debian root: run.sh PROGRAM WORK_DIRECTORY CACHE_DIRECTORY. It needs root.
#
# The root boots systemd, without a network, and runs the blocks of docs/operate/install.md that begin with ```bash.
set -euo pipefail
here="$(cd "$(dirname "$0")/../.." && pwd)"
program="$1" work="$2" cache="$3"
export LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"

base="$("$here/tests/package/debian.sh" "$work" "$cache")"
"$here/scripts/package" "$program" "$work/packages"

root="$work/guide"
mkdir "$root"
tar --extract --file "$base" --directory "$root"
cp "$work"/packages/* "$root/root"
# shellcheck disable=SC2016 # The backticks are Markdown.
sed -n '/^```bash$/,/^```$/{/^```/!p}' "$here/docs/operate/install.md" | cat - "$here/tests/package/checks.sh" >"$root/root/guide.sh"
# Without a systemd on this machine, there is none to give the container a unit.
[ -d /run/systemd/system ] && unit=() || unit=(--keep-unit)
timeout 15m systemd-nspawn --quiet --directory "$root" --boot --private-network --register=no "${unit[@]}" --console=pipe \
    </dev/null >"$work/boot.log" 2>&1 &
container=$!
trap 'kill $container 2>/dev/null; wait' EXIT
inside() {
    nsenter --all --target "$(pgrep --parent "$(pgrep --parent $container)" --exact systemd)" \
        env --ignore-environment --chdir /root HOME=/root PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "$@"
}
until inside systemctl is-active --quiet multi-user.target 2>/dev/null; do
    kill -0 $container || { cat "$work/boot.log"; exit 1; }
    sleep 0.2
done
inside timeout 10m bash -euo pipefail guide.sh || { inside journalctl --no-pager --lines 60; exit 1; }
trap - EXIT
kill $container
wait $container || true
echo "the packages work"
