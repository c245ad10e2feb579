#!/usr/bin/env bash
# The checks of image.sh, which runs them in engine.sh: containers.sh PROGRAM WORK_DIRECTORY BASE_TAR PART...
# shellcheck disable=SC2317 # It does not see the calls of the parts, and those through `eventually`.
set -Eeuo pipefail
shopt -s inherit_errexit
here="$(cd "$(dirname "$0")" && pwd)"
deploy="$here/../../deploy" program="$1" work="$2" base="$3"
version="$("$program" --version | cut -d ' ' -f 2)"

fail() { echo "FAILED: $*" >&2 && exit 1; }
is() { [ "$1" = "$2" ] || fail "line ${BASH_LINENO[0]} wanted \"$1\", and got \"$2\""; }
has() { grep -- "$1" <<<"$("${@:2}" 2>&1)" >/dev/null; }
exits() {
    local code=0 output
    output="$("${@:3}" 2>&1)" || code=$?
    if [ "$code" != "$1" ] || ! grep -- "$2" <<<"$output" >/dev/null; then
        fail "\"${*:3}\" should end with $1 and say \"$2\", but ended with $code: $output"
    fi
}
eventually() {
    local deadline=$((SECONDS + 90))
    until "$@" >/dev/null; do
        [ $SECONDS -lt $deadline ] || fail "this never held: $*"
        sleep 0.2
    done
}
inspect() { podman inspect --format "{{$2}}" "$1"; }
# Sends SIGTERM. The exit code would be 137 if podman had to kill the container.
stops_with() {
    podman stop "$2" >/dev/null
    is "$2 ended with $1" "$2 ended with $(inspect "$2" .State.ExitCode)"
}
show_logs() {
    local container
    for container in $(podman ps --all --format '{{.Names}}'); do
        echo "-- the log of $container" && podman logs --tail 10 "$container"
    done
}
trap '[ $BASH_SUBSHELL != 0 ] || echo "FAILED: line $LINENO: $BASH_COMMAND" >&2' ERR
trap '[ $? = 0 ] || show_logs' EXIT

build_image() {
    podman build --quiet --layers --file "$deploy/Dockerfile" --build-arg BASE=localhost/debian --tag "$1" "${@:3}" "$2"
}
size() { podman image inspect --format '{{.Size}}' "$1"; }

part_build() {
    local folder="$work/mixed" architecture own
    architecture="$(dpkg --print-architecture)"
    own="$work/packages/quorate_${version}_$architecture.deb"
    # The other packages are empty files, so a build that takes one fails.
    mkdir "$folder"
    touch "$folder/quorate_${version}_alpha.deb"
    exits 1 "Run: make package ARCH=$architecture" build_image mixed "$folder"
    cp "$own" "$folder"
    build_image mixed "$folder" >/dev/null
    touch "$folder/quorate_0.0.1_$architecture.deb" "$folder/quorate_99.0.0_$architecture.deb"
    exits 1 "several versions: quorate_0.0.1" build_image mixed "$folder"
    build_image mixed "$folder" --build-arg "VERSION=$version" >/dev/null
    is "quorate $version" "$(podman run --rm mixed --version)"
    is Quorate "$(inspect mixed 'index .Labels "org.opencontainers.image.title"')"

    # No layer has the package. The certificates and the notices need less than 12 MB.
    local added bytes
    added=$(($(size quorate) - $(size localhost/debian)))
    bytes="$(podman run --rm --entrypoint stat quorate --format %s /usr/bin/quorate)"
    echo "the base has $(size localhost/debian) bytes. The image adds $added, of which the program has $bytes"
    [ $((added - bytes)) -lt 12000000 ]
    podman run --rm --entrypoint test quorate -s /usr/share/doc/quorate/copyright -a -s /etc/ssl/certs/ca-certificates.crt
}

# Prints the addresses that the members behind this published port announce to clients.
announced() {
    "$program" --endpoints "127.0.0.1:$1" --timeout 1m member list --output json |
        jq --raw-output '[.members[].client_address] | sort | join(" ")'
}
budget() { podman exec "$1" quorate serve --check --output json | jq --raw-output '."memory-bytes".value'; }

run_open() { podman run --env QUORATE_OPEN_ACCESS=on "$@"; }

part_secured() {
    local root=(--user root --password-file "$work/root.password" --timeout 1m) password flags
    echo "a member without settings refuses to start, and names both ways"
    exits 2 open-access podman run --rm --timeout 60 quorate
    exits 2 root-password-file podman run --rm --timeout 60 quorate

    echo "with a password, a member keeps its peer port on loopback, also in a later container without the file"
    install -m 644 /dev/stdin "$work/root.password" <<<"a long first password"
    password=(--volume "$work/root.password:/run/secrets/root:ro" --env QUORATE_ROOT_PASSWORD_FILE=/run/secrets/root)
    flags=("${password[@]}")
    for _ in first later; do
        podman run --detach --replace --name one --publish 2379:2379 --volume secured:/var/lib/quorate "${flags[@]}" quorate >/dev/null
        exits 10 'access control' "$program" --timeout 1m put /greeting stranger
        "$program" "${root[@]}" put /greeting hello >/dev/null
        is 2379 "$(open_ports one)"
        stops_with 0 one
        flags=(--env QUORATE_ADVERTISE=named:2379)
    done

    echo "a new member with a password may announce another address to clients, but not to peers"
    podman run --detach --replace --name one --publish 2379:2379 "${password[@]}" "${flags[@]}" quorate >/dev/null
    "$program" "${root[@]}" put /greeting hello >/dev/null
    is 2379 "$(open_ports one)"
    stops_with 0 one
    exits 2 'peer port' podman run --rm --timeout 60 "${password[@]}" --env QUORATE_PEER_ADVERTISE=named:2380 quorate

    echo "with TLS, other machines reach its peer port"
    "$program" cert ca --dir "$work/certs" >/dev/null
    "$program" cert member one --dir "$work/certs" >/dev/null
    chown -R 379 "$work/certs/one"
    podman run --detach --replace --name one --publish 2379:2379 "${password[@]}" \
        --volume "$work/certs/one:/run/tls:ro" --env QUORATE_TLS_DIR=/run/tls quorate >/dev/null
    "$program" "${root[@]}" --ca "$work/certs/ca.crt" put /greeting hello >/dev/null
    is "2379 2380" "$(open_ports one)"
    stops_with 0 one
    podman rm one >/dev/null
}

part_single() {
    echo "a member with only the word for open serves a published port, and its next container needs none"
    run_open --detach --name one --publish 2379:2379 --volume one:/var/lib/quorate --memory 1g quorate >/dev/null
    is 127.0.0.1:2379 "$(announced 2379)"
    "$program" put /greeting hello >/dev/null
    "$program" status >/dev/null
    is /usr/bin/quorate "$(podman exec one readlink /proc/1/exe)"
    is $((256 << 20)) "$(budget one)"
    stops_with 0 one
    podman run --detach --replace --name one --publish 12345:2379 --volume one:/var/lib/quorate --memory 600m quorate >/dev/null
    is hello "$("$program" --endpoints 127.0.0.1:12345 --timeout 1m get /greeting)"
    is $((150 << 20)) "$(budget one)"
    echo "limits of 1 GiB and 600 MiB give budgets of 256 MiB and 150 MiB"
    stops_with 0 one

    echo "so does a member with a flag and another port, after a first start has failed"
    if run_open --rm --volume failed:/var/lib/quorate --env QUORATE_CONSUL_LISTEN=0.0.0.0:2380 quorate 2>/dev/null; then false; fi
    run_open --detach --replace --name one --publish 4000:4000 --volume failed:/var/lib/quorate \
        --env QUORATE_LISTEN=0.0.0.0:4000 quorate serve --log warn >/dev/null
    is 127.0.0.1:4000 "$(announced 4000)"
    stops_with 0 one

    echo "the loopback address replaces no address of a setting or of the data"
    run_open --detach --replace --name one --publish 2379:2379 --volume named:/var/lib/quorate \
        --env QUORATE_PEER_ADVERTISE=named:2380 quorate >/dev/null
    is named:2379 "$(announced 2379)"
    stops_with 0 one
    run_open --detach --replace --name one --publish 2379:2379 --volume named:/var/lib/quorate quorate >/dev/null
    "$program" --timeout 1m put /greeting hello >/dev/null
    has 'keeps the address that it has' podman logs one
    is named:2379 "$(announced 2379)"
    stops_with 0 one
    exits 1 'say with --advertise' podman run --rm --timeout 60 --env QUORATE_JOIN=127.0.0.1:1 quorate
    podman rm one >/dev/null
}

# SIGTERM stops a member while a lookup hangs. The name server takes a query and never answers.
part_silent_dns() {
    local server
    /usr/bin/python3 -uc 'import socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("127.0.0.99", 53))
print("listening")
while server.recv(512): print("asked")' >"$work/dns.log" &
    server=$!
    eventually grep listening "$work/dns.log"
    run_open --detach --name waiting --network host --dns 127.0.0.99 --dns-option timeout:30 \
        --env QUORATE_CLUSTER=quorate=127.0.0.1:2380,n2=n2.test:2380,n3=n3.test:2380 quorate >/dev/null
    eventually grep asked "$work/dns.log"
    stops_with 0 waiting
    kill $server
}

# shellcheck source=tests/package/stranger.sh
. "$here/stranger.sh"
# shellcheck source=tests/package/compose.sh
. "$here/compose.sh"
# shellcheck source=tests/package/pods.sh
. "$here/pods.sh"

podman import --quiet "$base" localhost/debian >/dev/null
build_image quorate "$work/packages" >/dev/null
[ ! -d "$work/released" ] || build_image released "$work/released" >/dev/null
for part in "${@:4}"; do
    echo "== $part"
    "part_$part"
done
echo "the image works"
