# A client without credentials, for containers.sh. It tries to read, write and join, from before the members' first start on.
# It calls only the three members of the test, which have the addresses $subnet.10 to $subnet.12.

# A request that arrives before a member serves waits in the port's queue, and so meets the member's first moment.
try_http() {
    local at="{http,https}://$1:{2379,2380,2381}"
    local flags=(--silent --insecure --noproxy '*' --max-time 20 --output /dev/null --write-out '%{http_code} %{url}\n')
    curl --parallel --parallel-immediate --no-progress-meter "${flags[@]}" --request PUT --data x "$at/v1/keys/stranger" \
        --next "${flags[@]}" --data '{"key": "YQ==", "value": "YQ=="}' "$at/v3/kv/put" \
        --next "${flags[@]}" --data '{"key": "YQ=="}' "$at/v3/kv/range"
}

# Uses TLS once the test has the CA's certificate, which is no secret.
try_commands() {
    local tls=() command
    [ ! -s "$login/ca.crt" ] || tls=(--ca "$login/ca.crt" --server-name localhost)
    for command in "put /stranger x" "ls /" "member add $subnet.1:42382" "snapshot save $stranger/copy.qsnap"; do
        # shellcheck disable=SC2086 # The command has several words.
        "$program" --endpoints "$1:2379" --timeout 2s "${tls[@]}" $command >/dev/null 2>>"$stranger/commands.log"
        echo "exit $? $command"
    done
}

# Makes the first call of a member at this URL. Further arguments are flags of curl.
greet_peer() {
    printf '\0\0\0\0\0' | curl --silent --insecure --noproxy '*' --max-time 20 --output /dev/null --write-out '%{http_code} %{url}\n' \
        --http2-prior-knowledge --header content-type:application/grpc --data-binary @- "${@:2}" "$1:2380/quorate.peer.v1.Peer/Hello"
}

# The stranger's own CA has the name of the members' CA.
try_peer_port() {
    greet_peer "http://$1"
    greet_peer "https://$1"
    greet_peer "https://$1" --cert "$stranger/stranger/member.crt" --key "$stranger/stranger/member.key"
}

# The stranger's member resolves the members' names, as a container in their network does.
serve_stranger() {
    # shellcheck disable=SC2016 # The inner shell expands them.
    unshare --mount sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$stranger/hosts" timeout 10 "$program" serve \
        --name stranger --data-dir "$stranger/data" --listen "$subnet.1:42379" --peer-listen "$subnet.1:42380" "$@"
}

# Without a certificate, and with that of another CA.
try_join() {
    serve_stranger --join "$1:2379"
    [ -s "$login/ca.crt" ] || return
    cat "$stranger/ca.crt" "$login/ca.crt" >"$stranger/stranger/ca.crt"
    serve_stranger --join "$1:2379" --tls-dir "$stranger/stranger"
} >>"$stranger/join.log" 2>&1

keep_trying() {
    trap - ERR
    set +e
    while [ ! -e "$stranger/stop" ]; do
        "$@" >>"$stranger/answers"
        sleep 0.2
    done
}

# Takes the host names of the three members.
start_stranger() {
    local host
    stranger="$(mktemp --directory "$work/stranger.XXXX")" attempts=()
    "$program" cert ca --dir "$stranger" >/dev/null
    "$program" cert member stranger --dir "$stranger" --host "$subnet.1" >/dev/null
    touch "$stranger"/{answers,join.log}
    printf '%s %s\n' "$subnet.10" "$1" "$subnet.11" "$2" "$subnet.12" "$3" >"$stranger/hosts"
    for host in 10 11 12; do
        keep_trying try_http "$subnet.$host" &
        attempts+=($!)
        keep_trying try_peer_port "$subnet.$host" &
        attempts+=($!)
    done
    keep_trying try_commands "$subnet.10" &
    attempts+=($!)
    keep_trying try_join "$2" &
    attempts+=($!)
}

stop_stranger() {
    touch "$stranger/stop"
    wait "${attempts[@]}"
}

# Prints the TCP and UDP ports of a container.
open_ports() {
    podman exec "$1" cat /proc/net/{tcp,tcp6,udp,udp6} | while read -r _ address _ state _; do
        if [[ "$state" = 0[A7] && "$address" =~ ^0+: ]]; then echo $((16#${address#*:})); fi
    done | sort -u | xargs
}

# Takes the name of a member's container, its ports, a folder with its certificate, and a command that runs `quorate` as root.
stranger_was_refused() {
    local host
    for host in 10 11 12; do eventually grep "^401 https://$subnet.$host:2379/v1/keys" "$stranger/answers"; done
    eventually grep '^exit 10 snapshot' "$stranger/answers"
    eventually grep "refuses the certificate" "$stranger/join.log"
    stop_stranger
    is "$2" "$(open_ports "$1")"
    if grep -E '^(2..|exit 0) ' "$stranger/answers"; then fail "the members have served a stranger"; fi
    has '^200 ' greet_peer "https://$subnet.10" --cert "$3/member.crt" --key "$3/member.key"
    is 3 "$("${@:4}" member list --output json | jq '.members | length')"
    exits 3 stranger "${@:4}" get /stranger
    echo "a stranger got nothing in $(wc -l <"$stranger/answers") attempts, and could not join"
}

# The control: each kind of attempt succeeds in an open cluster.
stranger_was_served() {
    local success
    for success in '200 .*/v1/keys' '200 .*/kv/put' '200 .*/kv/range' '200 .*/Hello' 'exit 0 '{put,ls,member,snapshot}; do
        eventually grep "^$success" "$stranger/answers"
    done
    eventually curl --silent --fail --noproxy '*' --max-time 2 "$subnet.1:42379/v1/keys/stranger"
    stop_stranger
    echo "each kind of attempt has succeeded, and the stranger's own member has the data"
}
