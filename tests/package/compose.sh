# The parts of containers.sh that run deploy/compose.yaml.

compose_file="$deploy/compose.yaml"
compose() { docker-compose --progress quiet --file "$compose_file" --file "$work/override.json" "$@"; }
is_unhealthy() { ! podman healthcheck run "$1"; }
# podman leaves the timers of health checks to systemd, which the engine lacks. So this runs the checks while Compose waits.
compose_up() {
    local waiting member
    compose up --detach --wait --wait-timeout 120 --remove-orphans &
    waiting=$!
    while kill -0 $waiting 2>/dev/null; do
        for member in n1 n2 n3; do podman healthcheck run "quorate-$member-1" >/dev/null 2>&1 || true; done
        sleep 0.5
    done
    wait $waiting
}

# Takes a Compose file and an image. The members get the addresses that the stranger calls.
use_compose() {
    compose_file="$1"
    docker-compose --file "$1" config --services | jq --null-input --raw-input --arg image "$2" --arg subnet "$subnet" '
        def network: if . == "setup" then {} else {networks: {default: {ipv4_address: "\($subnet).\(.[1:] | tonumber + 9)"}}} end;
        {services: ([inputs | {(.): ({cgroup_parent: env.ENGINE_CGROUP, image: $image} + network)}] | add),
         networks: {default: {ipam: {config: [{subnet: "\($subnet).0/24"}]}}}}' >"$work/override.json"
    [ ! -S "${DOCKER_HOST#unix://}" ] || return 0
    podman system service --time 0 "$DOCKER_HOST" &
    eventually test -S "${DOCKER_HOST#unix://}"
}

# Runs a command with the variables that the head of the Compose file exports.
as_compose_root() (
    cd "$work"
    eval "$(sed -n 's/^# *export /export /p' "$deploy/compose.yaml")"
    "$@"
)
each_member_has() {
    local port
    for port in 12379 22379 32379; do is "$1" "$("$program" --endpoints "127.0.0.1:$port" --timeout 1m get /greeting)"; done
}

part_compose() {
    local subnet=10.89.8 login="$work/quorate-login"
    use_compose "$deploy/compose.yaml" quorate
    start_stranger n1 n2 n3
    compose_up
    compose cp n1:/etc/quorate/login "$login"
    as_compose_root "$program" put /greeting hello >/dev/null
    compose cp n1:/etc/quorate/member "$work/member"
    stranger_was_refused quorate-n1-1 "2379 2380" "$work/member" as_compose_root "$program"
    is "n1:2379 n2:2379 n3:2379" "$(as_compose_root announced 12379)"
    has 'you are root' compose exec -T n1 quorate auth status
    as_compose_root "$program" status 2>/dev/null | sed -n 1,4p

    echo "a member without a quorum is unhealthy. New containers have the data and the secrets, even with the word for open"
    compose stop n2 n3
    is "0 0" "$(inspect quorate-n2-1 .State.ExitCode) $(inspect quorate-n3-1 .State.ExitCode)"
    eventually is_unhealthy quorate-n1-1
    compose down
    QUORATE_OPEN_ACCESS=on compose_up
    as_compose_root each_member_has hello

    echo "the loss of the secrets does not turn TLS off"
    compose down
    podman volume rm quorate_settings >/dev/null
    compose_up
    has 'needs TLS' curl --silent --noproxy '*' 127.0.0.1:12379/v1/keys/greeting
    is hello "$(compose exec -T n1 quorate --timeout 1m get /greeting)"
    compose down --volumes
    rm -r "$login"

    echo "with the word for open, the same stranger reads, writes and joins"
    start_stranger n1 n2 n3
    QUORATE_OPEN_ACCESS=on compose_up
    stranger_was_served
    compose down --volumes
}

part_compose_upgrade() {
    local subnet=10.89.8
    use_compose "$work/released/deploy/compose.yaml" released
    compose_up
    "$program" --endpoints 127.0.0.1:12379 put /greeting old >/dev/null
    use_compose "$deploy/compose.yaml" quorate
    compose_up
    has "$version" compose exec -T n1 quorate status --output json
    each_member_has old
    "$program" --endpoints 127.0.0.1:12379 put /greeting new >/dev/null
    use_compose "$work/released/deploy/compose.yaml" released
    compose_up
    each_member_has new
    compose down --volumes
}
