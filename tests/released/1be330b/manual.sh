# The commands that are new in the manual of 0.3.0. Lines that end with "# added" prepare files, wait, or cause a failure.

# README.md, with the ports of docs/zookeeper.md and docs/consul.md
printf '#!/bin/sh\n' > backup.sh; chmod +x backup.sh # added
quorate serve --zookeeper-listen 127.0.0.1:12181 --consul-listen 127.0.0.1:18500 2> quorate.log &
quorate put /config/pool 20
quorate put /config/pool 40
quorate watch --subtree /config --from 1 --count 2

# docs/discovery.md, with the instance on this machine
quorate service register shop shop-1 --address 127.0.0.1 --port 443 --permanent \
    --check id=queue,ttl:30s --check tls-server-name=shop.internal,https://127.0.0.1/health
quorate service report shop shop-1 warning --check queue --note 'queue is long'

# docs/files.md
printf 'db:\n  host: db1\n  port: 5432\ntls: no\n' > shop.yaml
quorate import file shop.yaml --to /shop --yes
quorate export /shop --to shop.toml
quorate export /shop --to shop/
quorate put /shop/db/host db2
quorate history /shop/db/host
before=$(quorate history /shop/db/host | awk '$3 == "created" { print $1 }')
quorate diff /shop --revision "$before"
quorate revert /shop --recursive --revision "$before" --yes
quorate import file shop.toml --to /staging --yes
quorate diff /shop /staging --exit-code

# docs/locks.md, and the requests of the script in docs/http.md
quorate lock backup -- sh -c './backup.sh && quorate put /backup/last today --fence'
Q=127.0.0.1:2379/v1
held=$(curl -fsS -X POST "$Q/locks/backup?ttl=10s&wait=1m")
lease=$Q/leases/$(jq -r .lease_id <<< "$held")
quorate lock --list
curl -fsS -m 60 -X PUT "$lease"
fence=$(jq -r '"\(.key | @uri):\(.token)"' <<< "$held")
curl -fsS -X PUT -d today "$Q/keys/backup/last?fence=$fence"
curl -s -m 60 -X DELETE "$lease"

# docs/recipes.md. Other programs replace nginx.
printf 'db:\n  url: postgres://db/orders\n  pool: 10\nlog-level: info\n' > orders.yaml # added
quorate import file orders.yaml --to /config/orders --prune --dry-run
quorate import file orders.yaml --to /config/orders --prune --atomic --yes
quorate export /config/orders --format yaml --to orders.yaml --overwrite
quorate put /config/orders/db/pool 0
quorate put /config/orders/db/poool 20
quorate history /config/orders/db/pool
BAD=$(quorate get /config/orders/db/pool -o json | jq .mod_revision)
quorate diff /config/orders --revision $((BAD - 1))
quorate revert /config/orders --recursive --revision $((BAD - 1)) --yes
quorate exec /config/orders --dry-run
quorate wait key /config/orders/db/poool --absent
printf '#!/bin/sh\nquorate put /status/orders "pool $DB_POOL, log level $LOG_LEVEL"\nexec sleep infinity\n' > orders # added
chmod +x orders
quorate put /config/common/log-level info
quorate exec /config/common /config/orders -- ./orders &
quorate wait key /status/orders --value 'pool 10, log level info' --timeout 1m
quorate put /config/orders/db/pool 20
quorate wait key /status/orders --value 'pool 20, log level info' --timeout 1m
quorate put /migrations/orders/42 done
quorate service register db db-1 --address 10.0.0.8 --port 5432 --permanent
quorate service register db db-2 --address 10.0.0.9 --port 5432 --permanent
quorate elect billing host-7 &
quorate wait leader --timeout 5m
quorate wait key /migrations/orders/42 --value done --timeout 5m
quorate wait service db --healthy 2 --timeout 5m
quorate wait leader billing --timeout 5m
printf '#!/bin/sh\ncat\necho $((QUORATE_WATCH_REVISION + 1)) > next\n' > changed; chmod +x changed # added
quorate put /config/orders/db/pool 10 -o json | jq .revision > next
quorate delete /config/orders/db/pool
quorate watch --subtree /config --from "$(cat next)" --count 1 -- ./changed
quorate watch --subtree /config --from "$(cat next)" --count 1 -- ./changed
quorate put /config/orders/features/coupons on
echo "url = {{ key('/config/orders/db/url') | tojson }}
    pool = {{ key('/config/orders/db/pool', default=10) | int }}
    {%- for name, value in tree('/config/orders/features') | items %}
    {{ name | tojson }} = {{ value == 'on' }}
    {%- endfor %}" > orders.toml.j2
quorate render orders.toml.j2 --to orders.toml --mode 600 --once
quorate service register web web-1 --address 127.0.0.1 --port 8081 &
echo "{%- for each in service('web') if ':' in each.address or not each.address | trim('0123456789.') %}
    server {{ each.endpoint }} weight={{ each.weight }};
    {%- endfor %}" > nginx.conf.j2
quorate wait service web # added
quorate render nginx.conf.j2 --to nginx.conf --once
quorate render nginx.conf.j2 --to nginx.conf --check 'test -s "$1"' -- true &
quorate service register web old --address gone.invalid --port 80 --permanent
quorate service maintenance on web web-1
quorate service maintenance off web web-1
quorate service list web

# docs/zookeeper.md and docs/security.md
word() { (exec 3<> /dev/tcp/127.0.0.1/12181 && printf "$1" >&3 && cat <&3); }
until [ "$(word isro)" = rw ]; do sleep 0.1; done
quorate role add kafka
quorate role grant kafka read-write /kafka/
quorate put /kafka ''
(umask 077; quorate token create --role kafka > kafka.token)
(umask 077; echo "kafka=$(cat kafka.token)" > sasl.users)
quorate serve --check --zookeeper-sasl-file sasl.users > /dev/null
word ruok | grep imok
word srvr | grep Mode
word mntr | grep zk_znode_count
quorate auth enable --dry-run
