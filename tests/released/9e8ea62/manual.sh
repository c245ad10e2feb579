# The commands that are new in the manual of 0.2.0. Lines that end with "# added" prepare files, wait, or cause a failure.

# README.md
C=n1=127.0.0.1:12380,n2=127.0.0.1:22380,n3=127.0.0.1:32380
quorate serve --name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380 --cluster $C &
quorate serve --name n2 --data-dir d2 --listen 127.0.0.1:22379 --peer-listen 127.0.0.1:22380 --cluster $C &
quorate serve --name n3 --data-dir d3 --listen 127.0.0.1:32379 --peer-listen 127.0.0.1:32380 --cluster $C &
export QUORATE_ENDPOINTS=127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379
quorate put /greeting hello
for i in 1 2 3; do quorate --endpoints 127.0.0.1:${i}2379 get /greeting > /dev/null; done # added
quorate status
quorate cert ca
quorate cert member s1 --host 127.0.0.1
quorate serve --name s1 --data-dir s1 --tls-dir certs/s1 --listen 127.0.0.1:4379 --peer-listen 127.0.0.1:4380 &
quorate --ca certs/ca.crt --endpoints 127.0.0.1:4379 put /greeting hello
quorate elect billing host-7:8080 -- quorate elect billing --who
quorate service register orders orders-1 --address 10.0.0.7 --port 8080 -- quorate service resolve orders

# docs/http.md
Q=127.0.0.1:12379/v1
curl -fs -X PUT -d 'postgres://db:5432' $Q/keys/config/db/url
curl -fs $Q/keys/config/db/url
curl -fs "$Q/keys/config/db/url?raw"
curl -fs $Q/keys/config/db/
curl -fs -X PUT -d here "$Q/keys/workers/7?ttl=10s&absent"
curl -fsN "$Q/keys/config/?watch" &
WATCH=$! # added
curl -fs -X DELETE "$Q/keys/config?recursive"
TOKEN=$(curl -fs -X POST "$Q/locks/backup?ttl=30s&wait=5s" | sed 's/.*"token":\([0-9]*\).*/\1/')
curl -fs -X DELETE "$Q/locks/backup?token=$TOKEN"
curl -fs -X PUT -d '{"address": "10.0.0.7", "port": 8080}' "$Q/services/orders/orders-1?ttl=30s"
curl -fs $Q/services/orders
curl -fs $Q/kv/txn -d '{"compares": [{"key": "/a", "exists": false}], "then": [{"put": {"key": "/a", "value": "1"}}]}'
curl -fs 127.0.0.1:12379/v3/kv/put -d '{"key": "Zm9v", "value": "YmFy"}'
curl -fs 127.0.0.1:12379/v3/kv/range -d '{"key": "Zm9v"}'
curl -fsN 127.0.0.1:12379/v3/watch -d '{"create_request": {"key": "Zm9v"}}' &
WATCHES="$WATCH $!" # added

# docs/discovery.md, docs/monitoring.md and docs/settings.md
quorate service list
quorate service configure orders --dns-ttl 1s
curl -fs 127.0.0.1:12379/metrics | grep '^# HELP quorate_'
quorate serve --check --quota-bytes 8GiB
quorate reload

# docs/operations.md
quorate cert member n0 --host 10.0.0.7 --host n1.example
quorate snapshot save backup.qsnap
quorate snapshot verify backup.qsnap
quorate snapshot restore backup.qsnap --data-dir new/n1 --name n1 --listen 127.0.0.1:42379 --peer-listen 127.0.0.1:42380
quorate serve --name n1 --data-dir new/n1 --listen 127.0.0.1:42379 --peer-listen 127.0.0.1:42380 &
quorate serve --name n2 --data-dir new/n2 --listen 127.0.0.1:52379 --peer-listen 127.0.0.1:52380 --join 127.0.0.1:42379 &
quorate --endpoints 127.0.0.1:52379 get /greeting # added
quorate snapshot restore backup.qsnap --data-dir earlier --revision 2
kill $WATCHES; wait $WATCHES # added
kill -KILL %3; wait %3; rm -r d3 # added
quorate member remove n3
quorate serve --name n3 --data-dir d3 --listen 127.0.0.1:32379 --peer-listen 127.0.0.1:32380 --join 127.0.0.1:12379 &
quorate --endpoints 127.0.0.1:32379 get /greeting # added
kill -KILL %1 %2 $!; wait %1 %2 $!; export QUORATE_ENDPOINTS=127.0.0.1:12379 # added
quorate serve --name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380 --force-new-cluster --yes &
quorate get /greeting # added

# docs/security.md, with the member that is left
quorate cert member n1 --host 127.0.0.1
kill $! && wait $!
quorate serve --name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380 \
    --tls-dir certs/n1 --tls optional --audit-log n1.audit &
quorate --endpoints 127.0.0.1:12379 get /greeting
export QUORATE_CA=certs/ca.crt
quorate status
(umask 077; head -c 18 /dev/urandom | base64 > root.password)
quorate user add root < root.password
quorate role add orders
quorate role grant orders read-write /orders/
(umask 077; quorate token create --role orders --note 'the web shop' > orders.token)
quorate user add alice --no-password
quorate user grant alice orders
quorate cert client alice
quorate auth enable
quorate --user root --password-file root.password auth status
QUORATE_TOKEN=$(cat orders.token) quorate put /orders/7 paid
quorate --tls-dir certs/alice get /orders/7
export QUORATE_USER=root QUORATE_PASSWORD_FILE=root.password
kill $! && wait $!
quorate serve --name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380 \
    --tls-dir certs/n1 --audit-log n1.audit &
quorate --endpoints 127.0.0.1:12379 get /greeting
quorate status
quorate role add backup
quorate role grant backup snapshot
quorate role add operator
quorate role grant operator cluster
quorate role grant operator read '*'
quorate user add bob --no-password
quorate user grant bob operator
quorate auth can bob read /orders/7
quorate user revoke bob operator
quorate user delete bob
quorate role add dns
quorate role grant dns read /services/
quorate token list
(umask 077; head -c 18 /dev/urandom | base64 > root.password)
QUORATE_USER= QUORATE_TOKEN=$(quorate recover --data-dir d1) quorate user password root < root.password
quorate auth status
grep '"user":"root"' n?.audit
