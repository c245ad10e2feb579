# Three members on one machine, for development, with TLS and access control. deploy/Dockerfile says how to build the image.
# The members announce names that only containers can resolve. So commands on the machine need all three ports.
#
#   docker compose --file deploy/compose.yaml up --detach --wait
#   docker compose --file deploy/compose.yaml cp n1:/etc/quorate/login quorate-login
#   export QUORATE_ENDPOINTS=127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379
#   export QUORATE_CA=quorate-login/ca.crt QUORATE_USER=root QUORATE_PASSWORD_FILE=quorate-login/root.password
#   quorate put /greeting hello
#
# With QUORATE_OPEN_ACCESS=on before the first `up`, the cluster has no TLS, and serves each client without a login.
# An existing cluster stays as it is. `down --volumes` deletes the data and the secrets.
name: quorate

x-image: &image
  image: quorate
  pull_policy: never # The project publishes no image, so use only the local one.

x-member: &member
  <<: *image
  restart: unless-stopped
  depends_on:
    setup: {condition: service_completed_successfully}
  healthcheck:
    test: ["CMD", "quorate", "status", "--only-endpoints"]
    interval: 5s

x-cluster: &cluster
  QUORATE_CLUSTER: n1=n1:2380,n2=n2:2380,n3=n3:2380
  QUORATE_CONFIG: /etc/quorate/member.toml
  QUORATE_OPEN_ACCESS:
  # Commands in a container use the cluster `local` of /etc/quorate/config.toml, as root.
  XDG_CONFIG_HOME: /etc
  QUORATE_AT: local

services:
  # Writes the secrets and the settings, once. The file `secured` beside the data keeps TLS on if the secrets get lost.
  setup:
    <<: *image
    network_mode: none
    environment: [QUORATE_OPEN_ACCESS]
    volumes: ["settings:/etc/quorate", "n1:/var/lib/quorate"]
    working_dir: /etc/quorate
    entrypoint: [sh, -ec]
    command:
      - |
        [ ! -e member.toml ] || exit 0
        umask 077
        rm -rf ca.crt ca.key member root login
        : >member.new
        printf '[clusters.local]\nendpoints = "127.0.0.1:2379"\n' >config.toml
        data=/var/lib/quorate
        if [ -e $$data/secured ] || { [ ! -e $$data/data/identity ] && [ "$$QUORATE_OPEN_ACCESS" != on ]; }; then
            touch $$data/secured
            quorate cert ca --dir .
            quorate cert member member --dir . --expires 3650d --host n1 --host n2 --host n3
            quorate cert client root --dir . --expires 3650d
            mkdir login
            mv ca.crt login
            rm ca.key
            head -c 24 /dev/urandom | base64 >login/root.password
            printf 'tls-dir = "%s"\nroot-password-file = "%s"\n' $$PWD/member $$PWD/login/root.password >member.new
            echo 'tls-dir = "root"' >>config.toml
        fi
        mv member.new member.toml
  n1:
    <<: *member
    environment: {<<: *cluster, QUORATE_NAME: n1}
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["n1:/var/lib/quorate", "settings:/etc/quorate:ro"]
  n2:
    <<: *member
    environment: {<<: *cluster, QUORATE_NAME: n2}
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["n2:/var/lib/quorate", "settings:/etc/quorate:ro"]
  n3:
    <<: *member
    environment: {<<: *cluster, QUORATE_NAME: n3}
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["n3:/var/lib/quorate", "settings:/etc/quorate:ro"]

volumes:
  settings:
  n1:
  n2:
  n3:
