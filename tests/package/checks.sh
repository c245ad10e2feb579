# Runs in the Debian root after the commands of docs/operate/install.md, and checks their result.

fails() { if "$@"; then echo "this should have failed: $*" && exit 1; fi; }
eventually() { for _ in $(seq 300); do "$@" && return; sleep 0.2; done; echo "this never held: $*" && exit 1; }
has() { grep -- "$1" <<<"$("${@:2}")" >/dev/null; }
pid() { systemctl show --property MainPID --value "$1"; }

# The cluster is closed, its members run as their own user, and Prometheus sees all of them.
has user_name_is_empty bash -c "curl -s --cacert quorate-prod/ca.crt https://127.0.0.1:2379/v3/kv/range -d '{\"key\":\"YQ==\"}' | tr ' ' _"
has 'needs TLS' curl -s http://127.0.0.2:2379/v1/keys/
[ "$(ps -o user= "$(pid quorate@n1)")" = quorate ]
eventually has ',"3"\]' curl -s 127.0.0.1:9090/api/v1/query --data-urlencode 'query=sum(quorate_has_leader)'
has QuorateNoQuorum curl -s 127.0.0.1:9090/api/v1/rules
eventually has 'n3-.*qsnap' ls /var/backups/quorate
for backup in /var/backups/quorate/n3-*.qsnap; do quorate snapshot verify "$backup"; done
systemd-analyze security --threshold 20 quorate@n1 | tail -n 1

# The guide's restore has made one cluster of three, and the checks above found it closed.
voters() { [ "$(quorate member list --output json | grep -Eo '"role": *"(leader|voter)"' | wc -l)" = 3 ]; }
eventually voters
has '"revision": *[0-9]\{13,14\}\b' quorate put /restored yes --output json

# A removed member is not restarted. Without its directory it joins again, because its unit says that the cluster exists.
quorate member remove n3
eventually has '^failed$' systemctl show --property ActiveState --value quorate@n3
has '^3$' systemctl show --property ExecMainStatus --value quorate@n3
mv /var/lib/quorate/n3/quorate-data /var/lib/quorate/n3/removed
systemctl start quorate@n3
eventually voters

# A restore needs no right outside its directory. A member refuses to begin below a restored one.
install -d -o quorate -g quorate /srv/high
runuser -u quorate -- quorate snapshot restore - --data-dir /srv/high <backup.qsnap
has 'inside the data directory' timeout 1m runuser -u quorate -- sh -c 'cd /srv/high && quorate serve --listen 127.0.0.9:2379 2>&1'

# A reload keeps the process. A wrong file fails the reload, and the member goes on.
before="$(pid quorate@n1)"
echo 'quota-bytes = "1GiB"' >>/etc/quorate/n1.toml
systemctl reload quorate@n1
eventually has '^quorate_store_max_bytes 1073741824' curl -s --cacert quorate-prod/ca.crt https://127.0.0.1:2379/metrics
echo 'qouta = 1' >>/etc/quorate/n1.toml
fails systemctl reload quorate@n1
[ "$(pid quorate@n1)" = "$before" ]

# systemd starts a killed member again. When `restart` returns, the member serves.
kill -KILL "$(pid quorate@n2)"
eventually has '^1$' systemctl show --property NRestarts --value quorate@n2
systemctl restart quorate@n3
has hello quorate --endpoints 127.0.0.3:2379 get /greeting

# The plain unit, the man pages, the completions and the tarball work too.
unset QUORATE_AT
systemctl stop 'quorate@*'
systemctl start quorate
has '"etcdserver"' curl -s 127.0.0.1:2379/version
has 'slow\\-request\\-ms' zcat /usr/share/man/man1/quorate-serve.1.gz
has QUORATE_COMPLETE cat /usr/share/bash-completion/completions/quorate
cp /usr/share/doc/quorate/copyright .

# The agent runs only once it is enabled. A reload reads its files, and scripts run as its own user.
fails systemctl is-enabled --quiet quorate-agent
fails systemctl is-active --quiet quorate-agent
sed -i 's/^AGENT_FLAGS="/&--script-checks /' /etc/default/quorate-agent
systemctl enable --now quorate-agent
eventually has 'the agent is ready' journalctl --unit quorate-agent
echo 'service { name = "web" port = 80 check { args = ["id", "-un"] interval = "1s" } }' >/etc/quorate-agent.d/web.hcl
systemctl reload quorate-agent
eventually has '"Output": *"quorate-agent' curl -s '127.0.0.1:8500/v1/health/service/web?passing'
systemctl stop quorate-agent
has '^success$' systemctl show --property Result --value quorate-agent
has 'config\\-dir' zcat /usr/share/man/man1/quorate-agent.1.gz

# A member whose data is lost does not begin a new cluster. A purge leaves the data.
systemctl stop quorate
mv /var/lib/quorate/quorate/quorate-data /var/lib/quorate/quorate/lost
fails systemctl start quorate
eventually has 'cluster-state is existing' journalctl --unit quorate
dpkg --purge quorate
[ -z "$(find /etc/systemd/system /etc/quorate -name 'quorate*.service' -o -name '*.env')" ]
fails systemctl is-active --quiet quorate
[ -d /var/lib/quorate/n1 ]
tar --extract --file quorate-*.tar.gz
has '^quorate ' quorate-*/bin/quorate --version

# Both packages have the notices of the crates, of the C and C++ code in them, of Rust's standard library and of the site.
cmp copyright quorate-*/share/doc/quorate/copyright
grep -q 'id="the-majority-is-lost"' quorate-*/share/doc/quorate/html/docs/operate/runbook.html
ls quorate-*/share/doc/quorate/{docs/operate/runbook.md,html/index.html,html/searchindex*.js} >/dev/null
for notice in '^openraft [0-9]' '^tokio [0-9]' 'Mozilla Public License Version 2.0' 'Facebook, Inc' 'The LevelDB Authors' \
    '^LZ4 Library' 'xxHash - Extremely Fast' 'Jason Evans' 'LICENSE-BoringSSL' 'The Rust Project Developers' '^Highlight.js'; do
    has "$notice" cat copyright || { echo "the notices lack $notice" && exit 1; }
done
