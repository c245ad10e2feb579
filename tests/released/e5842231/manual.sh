# The commands that are new in the manual of 0.5.0. Lines that end with "# added" prepare files, wait, or cause a failure.

# docs/use/discovery.md
quorate serve --dns-listen 127.0.0.1:8600 --check-networks 127.0.0.0/8 2> quorate.log &
quorate wait leader --timeout 1m
quorate service register orders orders-1 --address 127.0.0.1 --port 8081 --permanent # added
quorate wait service orders --healthy 1 --timeout 2m
dig @127.0.0.1 -p 8600 +short orders.service.quorate SRV | grep 8081 > /dev/null
quorate service configure orders --protect-share 0.8 --protect-for 10m

# docs/use/locks.md and docs/use/recipes.md
quorate lock settings --shared -- echo reading
quorate lock reports --permits 3 -- echo working
quorate once /jobs/report --per 1d --zone Europe/Berlin --at-least-once --wait 1h --quiet -- true
quorate once --list /jobs/

# docs/use/safe-changes.md
printf 'pool: 10\nlog-level: info\n' > orders.yaml
quorate import file orders.yaml --to /config/orders --yes --note 'commit 1f3a'
echo '{"type": "object", "required": ["pool"], "additionalProperties": false,
    "properties": {"pool": {"type": "integer", "minimum": 1}, "log-level": {"enum": ["debug", "info", "warn"]}}}' > orders.schema.json
quorate rule set /config/orders --schema orders.schema.json
quorate rule set /config --value-bytes 64KiB --deletes 20/10m --keep 100
quorate rule list
quorate put /config/orders/pool 0
printf '#!/bin/sh\n[ "$POOL" -le 100 ] || exit 1\nexec sleep infinity\n' > orders; chmod +x orders # added
QUORATE_READER=orders-1 quorate exec /config/orders -- ./orders &
until [ "$(quorate readers /config/orders | grep -c accepted)" = 1 ]; do sleep 0.2; done
quorate readers /config/orders
printf 'pool: 40\nlog-level: info\n' > orders.yaml
quorate rollout orders.yaml --to /config/orders --steps 1,100% --wait 1s --yes --note 'commit 7c2e'
printf 'pool: 5000\nlog-level: info\n' > orders.yaml
quorate rollout orders.yaml --to /config/orders --wait 1m --yes
wait $! # added
quorate rule freeze /config --note 'incident 7'
quorate put /config/orders/pool 50
BAD=$(quorate get /config/orders/pool -o json | jq .mod_revision)
quorate revert /config/orders --recursive --revision $((BAD - 1)) --yes --override --note 'incident 7'
quorate rule unfreeze /config

# docs/use/configuration.md
quorate put /config/orders/log-level info --note 'ticket 812'
quorate log /config/orders
quorate log /config/orders --diff
quorate export /config/orders --to keys/
quorate export /config/orders --to orders.toml
quorate import file orders.toml --to /staging/orders --yes
quorate diff /config/orders /staging/orders --exit-code

# docs/operate/sharing.md
quorate rule set /orders --keys 100000 --bytes 1GiB --writes 200MiB/h
quorate rule list

# docs/move/consul.md
mkdir consul.d; echo 'service { name = "web" port = 8080 }' > consul.d/web.hcl # added
quorate agent --check --config-dir consul.d

# docs/operate/runbook.md
quorate snapshot save before-cleanup.qsnap
quorate compact --keep 0
N1='--name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380'
quorate serve $N1 &
quorate --endpoints 127.0.0.1:12379 put /greeting hello # added
kill $! && wait $! # added
quorate serve $N1 --force-new-cluster --dry-run
