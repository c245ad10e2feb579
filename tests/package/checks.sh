# Runs in the Debian root after the commands of docs/install.md, and checks their result.

fails() { if "$@"; then echo "this should have failed: $*" && exit 1; fi; }
eventually() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done; echo "this never held: $*" && exit 1; }
has() { grep -- "$1" <<<"$("${@:2}")" >/dev/null; }
pid() { systemctl show --property MainPID --value "$1"; }

# The cluster is closed, its members run as their own user, and Prometheus sees all of them.
has user_name_is_empty bash -c "curl -s --cacert certs/ca.crt https://127.0.0.1:2379/v3/kv/range -d '{\"key\":\"YQ==\"}' | tr ' ' _"
has 'needs TLS' curl -s http://127.0.0.2:2379/v1/keys/
[ "$(ps -o user= "$(pid quorate@n1)")" = quorate ]
eventually has ',"3"\]' curl -s 127.0.0.1:9090/api/v1/query --data-urlencode 'query=sum(quorate_has_leader)'
has QuorateNoQuorum curl -s 127.0.0.1:9090/api/v1/rules
eventually has 'n3-.*qsnap' ls /var/backups/quorate
quorate snapshot verify /var/backups/quorate/n3-*.qsnap
systemd-analyze security --threshold 20 quorate@n1 | tail -n 1

# A reload keeps the process. A wrong file fails the reload, and the member goes on.
before="$(pid quorate@n1)"
echo 'quota-bytes = "1GiB"' >>/etc/quorate/n1.toml
systemctl reload quorate@n1
eventually has '^quorate_store_max_bytes 1073741824' curl -s --cacert certs/ca.crt https://127.0.0.1:2379/metrics
echo 'qouta = 1' >>/etc/quorate/n1.toml
fails systemctl reload quorate@n1
[ "$(pid quorate@n1)" = "$before" ]

# systemd starts a killed member again. When `restart` returns, the member serves.
kill -KILL "$(pid quorate@n2)"
eventually has '^1$' systemctl show --property NRestarts --value quorate@n2
systemctl restart quorate@n3
has hello quorate --endpoints 127.0.0.3:2379 get /greeting

# The plain unit, the man pages, the completions and the tarball work too.
systemctl stop 'quorate@*'
systemctl start quorate
has '"etcdserver"' curl -s 127.0.0.1:2379/version
has 'slow\\-request\\-ms' zcat /usr/share/man/man1/quorate-serve.1.gz
has QUORATE_COMPLETE cat /usr/share/bash-completion/completions/quorate
dpkg --purge quorate
fails systemctl is-active --quiet quorate
[ -d /var/lib/quorate/n1 ]
tar --extract --file quorate-*.tar.gz
has '^quorate ' quorate-*/bin/quorate --version
