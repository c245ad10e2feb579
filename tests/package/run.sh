#!/usr/bin/env bash
# Tests the packages in fresh Debian roots: run.sh PROGRAM WORK_DIRECTORY CACHE_DIRECTORY. It needs root.
#
# The first root boots systemd, without a network, and runs the blocks of docs/operate/install.md that begin with ```bash. The
# second one runs the steps of deploy/Dockerfile.
set -euo pipefail
here="$(cd "$(dirname "$0")/../.." && pwd)"
program="$1" work="$2" cache="$3"
release="$(. /etc/os-release && echo "$VERSION_CODENAME")"
base="$cache/debian-$release.tar"
export DEBIAN_FRONTEND=noninteractive LC_ALL=C PATH="$PATH:/usr/sbin:/sbin"

# Debian's smallest system with systemd. The packages of the guide are downloaded, but not installed.
if [ ! -f "$base" ]; then
    debootstrap --variant=minbase --include=systemd-sysv,dbus "$release" "$work/base" >"$work/debootstrap.log"
    chroot "$work/base" apt-get update -qq
    chroot "$work/base" apt-get install -qq --download-only --no-install-recommends adduser procps curl prometheus
    tar --create --file "$base.new" --directory "$work/base" . && mv "$base.new" "$base"
fi
fresh_root() {
    mkdir "$1" && tar --extract --file "$base" --directory "$1"
}
"$here/scripts/package" "$program" "$work/packages"

echo "== the guide"
root="$work/guide"
fresh_root "$root"
cp "$work"/packages/* "$root/root"
sed -n '/^```bash$/,/^```$/{/^```/!p}' "$here/docs/operate/install.md" | cat - "$here/tests/package/checks.sh" >"$root/root/guide.sh"
# Without a systemd on this machine, there is none to give the container a unit.
[ -d /run/systemd/system ] && unit=() || unit=(--keep-unit)
timeout 15m systemd-nspawn --quiet --directory "$root" --boot --private-network --register=no "${unit[@]}" --console=pipe \
    </dev/null >"$work/boot.log" 2>&1 &
container=$!
trap 'kill $container 2>/dev/null; wait' EXIT
inside() {
    nsenter --all --target "$(pgrep --parent "$(pgrep --parent $container)" --exact systemd)" \
        env --ignore-environment --chdir /root PATH=/usr/sbin:/usr/bin DEBIAN_FRONTEND=noninteractive "$@"
}
until inside systemctl is-active --quiet multi-user.target 2>/dev/null; do
    kill -0 $container || { cat "$work/boot.log"; exit 1; }
    sleep 0.2
done
inside timeout 10m bash -euo pipefail guide.sh || { inside journalctl --no-pager --lines 60; exit 1; }
trap - EXIT
kill $container && wait $container || true

echo "== the Dockerfile"
root="$work/image"
fresh_root "$root"
cp /etc/resolv.conf /etc/hosts "$root/etc"
variables=() user=root
while read -r step arguments; do
    case "$step" in
        COPY) cp "$work"/packages/${arguments% *} "$root${arguments#* }" ;;
        RUN) chroot "$root" sh -c "$arguments" </dev/null >>"$work/image.log" 2>&1 || { cat "$work/image.log"; exit 1; } ;;
        USER) user="$arguments" ;;
        ENV) read -ra variables <<<"$arguments" ;;
        '#'* | FROM | VOLUME | EXPOSE | ENTRYPOINT | CMD) ;;
        *) echo "this test does not know the step $step" && exit 1 ;;
    esac
done <"$here/deploy/Dockerfile"
command="$(sed -n 's/^\(ENTRYPOINT\|CMD\) \["\(.*\)"\]$/\2/p' "$here/deploy/Dockerfile" | paste --serial)"
# The member has a network and processes of its own, and ends with this shell.
unshare --net --pid --fork --kill-child --mount-proc="$root/proc" bash -euc '
    ip link set lo up
    env --ignore-environment PATH=/usr/sbin:/usr/bin "${@:4}" QUORATE_PEER_ADVERTISE=localhost:2380 chroot --userspec "$2" "$1" $3 &
    chroot "$1" quorate --timeout 1m put /greeting hello
    [ "$(curl --silent 127.0.0.1:2379/v1/keys/greeting?raw)" = hello ]
    [ "$(stat --format %u "$1/var/lib/quorate/data")" = 379 ]
    kill $! && wait $!' - "$root" "$user" "$command" "${variables[@]}"
echo "the packages work"
