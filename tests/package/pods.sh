# The parts of containers.sh that run the chart. Helm talks to a real API server, and podman runs the pods that it describes.

pods=(quorate-0 quorate-1 quorate-2)
as_root=(QUORATE_CA=/login/ca.crt QUORATE_USER=root QUORATE_PASSWORD_FILE=/login/root.password)

# A member is the store of the API server.
start_api_server() {
    local dir="$work/api"
    mkdir "$dir"
    export KUBECONFIG="$dir/config"
    "$program" serve --data-dir "$dir/store" --listen 127.0.0.1:52379 --peer-listen 127.0.0.1:52380 2>"$dir/store.log" &
    echo admin,admin,1,system:masters >"$dir/tokens"
    openssl genrsa -out "$dir/accounts.key" 2048 2>/dev/null
    kube-apiserver --etcd-servers 127.0.0.1:52379 --cert-dir "$dir" --bind-address 127.0.0.1 --advertise-address 127.0.0.1 \
        --endpoint-reconciler-type none --token-auth-file "$dir/tokens" --service-cluster-ip-range 10.0.0.0/24 \
        --service-account-issuer test --service-account-{,signing-}key-file="$dir/accounts.key" 2>"$dir/server.log" &
    {
        kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
        kubectl config set-credentials test --token admin
        kubectl config set-context test --cluster test --user test
        kubectl config use-context test
    } >/dev/null
    eventually has '^ok$' kubectl get --raw /readyz
}
use_namespace() {
    kubectl create namespace "$1" >/dev/null
    kubectl config set-context --current --namespace "$1" >/dev/null
}

# Runs Helm. Then writes the objects of the namespace, and a folder for each Secret.
release() {
    local file content
    helm "$@" >"$work/notes" 2>"$work/helm.log" || fail "helm $*: $(cat "$work/helm.log")"
    kubectl get statefulsets,services,configmaps,secrets --output json | jq .items >"$work/chart.json"
    jq --raw-output '.[] | select(.type == "Opaque") | .metadata.name as $name | .data | to_entries[] | "\($name)/\(.key) \(.value)"' \
        "$work/chart.json" | while read -r file content; do
        base64 --decode <<<"$content" | install -D -m 440 -g 379 /dev/stdin "$work/secrets/$file"
    done
}
pod_template() { jq '.[] | select(.kind == "StatefulSet") | .spec.template' "$work/chart.json"; }
# Each start makes a new container with a new address, as Kubernetes does. Further arguments are flags of podman.
start_pod() {
    local arguments
    arguments="$(jq --raw-output --arg pod "$1" --arg secrets "$work/secrets" --from-file "$here/pod.jq" "$work/chart.json")"
    mapfile -t arguments <<<"$arguments"
    podman run --detach --replace --network pods "${@:2}" "${arguments[@]}" >/dev/null
}
probe() {
    local target
    target="$(jq --raw-output --arg probe "$2" '.[] | select(.kind == "StatefulSet") | .spec.template.spec.containers[0]
        | .[$probe].httpGet as $get | .ports[] | select(.name == $get.port) | "\(.containerPort)\($get.path)"' "$work/chart.json")"
    curl --silent --fail --noproxy '*' --max-time 5 "$(inspect "$1" .NetworkSettings.Networks.pods.IPAddress):$target" >/dev/null
}
is_unready() { ! probe "$1" readinessProbe; }
await_pods() {
    local pod kind
    for pod in "${pods[@]}"; do
        for kind in startupProbe livenessProbe readinessProbe; do eventually probe "$pod" $kind; done
    done
}
stop_pod() {
    stops_with 0 "$1"
    is stopped "$(podman logs --tail 1 "$1" 2>&1 | jq --raw-output .message)"
}
# Clients run in the image too, and know only the name of the Service. The caller names their files in `login` and `credentials`.
client() {
    podman run --detach --name "$1" --network pods --read-only --read-only-tmpfs=false --cap-drop ALL \
        --env QUORATE_ENDPOINTS=quorate:2379 --env QUORATE_TIMEOUT=1m --volume "$login:/login:ro" "${credentials[@]/#/--env=}" "${@:2}" >/dev/null
}
q() { podman exec shell quorate "$@"; }
members() { q status --output json | jq --raw-output "[.members[] | $1] | unique | join(\" \")"; }

# The first pods get the addresses that the stranger calls.
start_first_pods() {
    local index
    for index in 0 1 2; do start_pod "${pods[index]}" --ip "$subnet.1$index"; done
    await_pods
}
remove_containers() {
    podman rm --all --force --time 0 >/dev/null
    podman volume prune --force >/dev/null
}
begin_jobs() {
    client shell --entrypoint sleep "$1" infinity
    pool=1
    client watcher "$1" watch /config/pool --from "$(q put /config/pool $pool --output json | jq .revision)"
    client web "$1" service register web w1 --address web --port 80 --ttl 5m
    client holder "$1" lock nightly --ttl 5m -- sh -c 'echo holding && exec sleep infinity'
    eventually has holding podman logs holder
    eventually q service resolve web
    check_jobs
}
# The instance, the lock and the watch of `begin_jobs` still work.
check_jobs() {
    has web:80 q service resolve web
    exits 7 nightly q lock nightly --try -- true
    is running "$(inspect holder .State.Status)"
    pool=$((pool + 1))
    q put /config/pool $pool >/dev/null
    eventually has "= $pool\$" podman logs watcher
}
# SIGTERM ends each client in good order, long before its lease runs out.
end_jobs() {
    stops_with 143 watcher
    is "$(seq "$pool")" "$(podman logs watcher 2>/dev/null | sed 's/.* = //')"
    stops_with 130 web
    exits 3 web q service resolve web
    stops_with 143 holder
    q lock nightly --try -- true
}
roll() {
    local index
    for index in 2 1 0; do
        stop_pod "${pods[index]}"
        start_pod "${pods[index]}"
        await_pods
        check_jobs
        echo "replaced ${pods[index]}; the three jobs go on; versions: $(members .version)"
    done
}

part_chart() {
    local pod leader others since message
    local subnet=10.89.7 login="$work/login"
    local credentials=("${as_root[@]}")
    podman network create --internal --subnet $subnet.0/24 pods >/dev/null
    start_api_server
    use_namespace new
    release install quorate "$deploy/helm" --set image=quorate
    mkdir "$login"
    (cd "$login" && eval "$(grep 'get secret' "$work/notes")" && chown 379 ./*)
    start_stranger "${pods[@]/%/.quorate-members}"
    start_first_pods
    begin_jobs quorate
    stranger_was_refused quorate-0 "2379 2380 2381" "$work/secrets/quorate-tls" q
    # The last command of the notes, with the pod's address for the forwarded port.
    has 'you are root' env --chdir "$login" QUORATE_ENDPOINTS=$subnet.10:2379 sh -c "$(sed -n "s|^  quorate \(.*auth status\)|$program \1|p" "$work/notes")"
    q status 2>/dev/null | sed -n 1,4p
    is "Uid: 379 379 379 379 CapBnd: 0000000000000000 NoNewPrivs: 1 Seccomp: 2" \
        "$(podman exec quorate-0 grep -E '^(Uid|CapBnd|NoNewPrivs|Seccomp):' /proc/1/status | xargs)"
    exits 1 'Read-only file system' podman exec quorate-0 touch /var/tmp/file
    podman exec quorate-0 sh -c 'quorate snapshot save /tmp/backup.qsnap && quorate snapshot verify /tmp/backup.qsnap' >/dev/null
    release upgrade quorate "$deploy/helm" --set image=quorate,settings.quota-bytes=1GiB
    roll

    leader="$(members 'select(.role == "leader") | .name')"
    mapfile -t others < <(printf '%s\n' "${pods[@]}" | grep -vx "$leader")
    since="$(date +%s.%N)"
    stop_pod "$leader"
    check_jobs
    echo "SIGTERM stopped the leader $leader with exit code 0:"
    for pod in "${pods[@]}"; do podman logs --since "$since" "$pod" 2>&1; done | sort >"$work/handover.log"
    jq --raw-output 'select(.level == "INFO") | "  \(.timestamp) \(.message) \(.name // "")"' "$work/handover.log"
    grep -q 'this member leads' "$work/handover.log"
    # Without a handover, the old leader or its followers say so. The program must still have these messages.
    for message in 'no other member has taken over leadership' "the leader's process has ended"; do
        grep -qF "$message" "$program"
        if grep -F "$message" "$work/handover.log"; then fail "$leader has not handed over its leadership"; fi
    done

    echo "the last member is alive but not ready, and all three start again"
    stop_pod "${others[0]}"
    eventually is_unready "${others[1]}"
    probe "${others[1]}" livenessProbe
    stop_pod "${others[1]}"
    for pod in "${pods[@]}"; do start_pod "$pod"; done
    await_pods
    check_jobs
    end_jobs
    remove_containers

    echo "with the word for open, the same stranger reads, writes and joins"
    rm "$login/ca.crt"
    use_namespace open
    release install quorate "$deploy/helm" --set image=quorate,openAccess=true
    start_stranger "${pods[@]/%/.quorate-members}"
    start_first_pods
    stranger_was_served
    remove_containers
}

# Upgrades the running release of the released chart, and rolls it back. The clients stay as they are.
upgrade_and_roll_back() {
    local template released
    released="$(podman run --rm released --version)"
    begin_jobs released
    is "$released" "quorate $(members .version)"
    echo "version $(members .version) has written the data, at state version $(members .state_version)"
    template="$(pod_template)"
    release upgrade quorate "$deploy/helm" --reuse-values
    is "$template" "$(pod_template)"
    release upgrade quorate "$deploy/helm" --set image=quorate
    has 'has not secured this release' cat "$work/notes"
    roll
    is "$version" "$(members .version)"
    release rollback quorate 1
    roll
    is "$released" "quorate $(members .version)"
}

part_upgrade() {
    local subnet=10.89.7 login="$work/login" credentials=()
    podman network create --internal --subnet $subnet.0/24 pods >/dev/null
    start_api_server
    mkdir "$login"
    use_namespace plain
    release install quorate "$work/released/deploy/helm" --set image=released
    start_first_pods
    upgrade_and_roll_back
    end_jobs
    remove_containers

    echo "the same with TLS and access control, which the operator has enabled"
    use_namespace tls
    # The released program makes the certificates, as its manual says.
    chown 379 "$login"
    podman run --rm --volume "$login:/login" --workdir /login --entrypoint sh released -ec 'quorate cert ca --dir .
        quorate cert member quorate --dir . --host quorate $(printf " --host quorate-%s.quorate-members" 0 1 2)' >/dev/null
    kubectl create secret generic quorate-tls --from-file "$login/quorate" >/dev/null
    release install quorate "$work/released/deploy/helm" --set image=released,tlsSecret=quorate-tls
    start_first_pods
    install -m 644 /dev/stdin "$login/root.password" <<<"a long password"
    podman exec --interactive quorate-0 sh -c 'quorate user add root && quorate auth enable' <"$login/root.password" >/dev/null
    credentials=("${as_root[@]}")
    upgrade_and_roll_back

    echo "the word for open, which \`helm template\` needs for this release, lets no stranger in"
    release upgrade quorate "$deploy/helm" --reset-then-reuse-values --set image=quorate,openAccess=true
    roll
    exits 10 'access control' podman exec quorate-0 quorate get /config/pool
    q upgrade finish
    eventually has '^true$' members '.state_version == .newest_state_version'
    check_jobs
    end_jobs
}
