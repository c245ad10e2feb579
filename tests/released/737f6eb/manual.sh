# The commands of the manual of 0.1.0. Lines that end with "# added" prepare files, wait, or cause a failure.

# README.md
printf '#!/bin/sh\nexec sleep infinity\n' > orders; printf '#!/bin/sh\n' > backup.sh; chmod +x orders backup.sh # added
quorate serve &
quorate put /config/db/url postgres://db:5432
quorate put /config/db/pool 20
quorate ls /config/db
quorate tree /config
quorate watch --subtree /config &
quorate put /config/db/pool 40
LEASE=$(quorate lease grant 10s)
quorate put /workers/7 here --lease "$LEASE"
quorate lock backup -- sh -c 'echo "alone, with token $QUORATE_LOCK_TOKEN"'
quorate lock backup --who
quorate elect billing host-7:8080 -- sleep 5 &
quorate service register orders orders-1 --address 10.0.0.7 --port 8080 -- ./orders &
quorate service watch orders &
until quorate service resolve orders | grep -q orders-1; do sleep 0.1; done # added
quorate service resolve orders
quorate status

# docs/locks.md
quorate lock backup -- ./backup.sh
quorate lock stock -- sh -c \
  'printf "compare create %s = %s\nput /stock/7 11\n" "$QUORATE_LOCK_KEY" "$QUORATE_LOCK_TOKEN" | quorate txn'

# README.md, with three members
C=n1=127.0.0.1:12380,n2=127.0.0.1:22380,n3=127.0.0.1:32380
quorate serve --name n1 --data-dir d1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380 --cluster $C &
quorate serve --name n2 --data-dir d2 --listen 127.0.0.1:22379 --peer-listen 127.0.0.1:22380 --cluster $C &
quorate serve --name n3 --data-dir d3 --listen 127.0.0.1:32379 --peer-listen 127.0.0.1:32380 --cluster $C &
N3=$!; export QUORATE_ENDPOINTS=127.0.0.1:12379,127.0.0.1:22379 # added
for i in 1 2 3; do quorate --endpoints 127.0.0.1:${i}2379 put /what/is/not/needed/$i x > /dev/null; done # added
quorate --endpoints 127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379 status

# docs/operations.md. Later manuals have its other commands without gaps.
kill $N3; wait $N3; ID=$(quorate member list | awk '$1 == "n3" { print $2 }') # added
quorate member remove $ID
quorate snapshot save backup.qsnap
quorate snapshot restore backup.qsnap --data-dir new/n1 --name n1 --listen 127.0.0.1:12379 --peer-listen 127.0.0.1:12380
quorate delete --recursive /what/is/not/needed
quorate compact --keep 1
