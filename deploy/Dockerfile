# An image with the program of the Debian package:
#
#   make package
#   docker build --file deploy/Dockerfile --tag quorate target/package
#
# A new member needs QUORATE_ROOT_PASSWORD_FILE, or QUORATE_OPEN_ACCESS=on to serve each client without a login.
#
# The program needs the C runtime of the system that built it, or a newer one. For a program from Debian 13, add
# `--build-arg BASE=docker.io/library/debian:trixie-slim`. If the folder has several versions, add `--build-arg VERSION=X.Y.Z`.
ARG BASE=docker.io/library/debian:bookworm-slim

# The packages stay in this stage, so no layer of the image has them.
FROM $BASE AS package
ARG VERSION=""
COPY quorate_*.deb /packages/
RUN cd /packages && architecture="$(dpkg --print-architecture)" && set -- quorate_${VERSION:-*}_"$architecture".deb \
    && if [ ! -f "$1" ]; then echo "The folder lacks $1. Run: make package ARCH=$architecture" >&2; exit 1; fi \
    && if [ $# -gt 1 ]; then echo "The folder has several versions: $*. Choose one with --build-arg VERSION=X.Y.Z" >&2; exit 1; fi \
    && dpkg-deb --extract "$1" /package
# A new member refuses to start without an address that it can announce. So one without any address settings gets the loopback
# address, which suits `--publish 2379:2379`. A member of a cluster keeps its addresses. Unlike sh, bash passes on all variables.
# Without TLS, the peer port would bypass access control, so a single member with a password has that port on loopback. The file
# `alone` in the volume keeps it there when a later container has no password file.
RUN printf '%s\n' '#!/bin/bash' \
    'given="$QUORATE_PEER_ADVERTISE$QUORATE_CLUSTER$QUORATE_JOIN$QUORATE_CONFIG" alone=/var/lib/quorate/alone' \
    'flags=" --(peer-advertise|(peer-)?listen|cluster|join|config|data-dir)[ =]"' \
    'if [[ "$1" = serve && -z "$given" && ! "$*" =~ $flags && "$QUORATE_LISTEN $QUORATE_PEER_LISTEN" = 0.0.0.0:*\ 0.0.0.0:* ]]; then' \
    '    if ! grep -qsx "cluster [0-9a-f]*" "$QUORATE_DATA_DIR/identity"; then' \
    '        export QUORATE_ADVERTISE="${QUORATE_ADVERTISE:-127.0.0.1:${QUORATE_LISTEN#*:}}"' \
    '        if [[ -n "$QUORATE_ROOT_PASSWORD_FILE" || "$*" =~ --root-password-file ]]; then touch $alone; else rm -f $alone; fi' \
    '    fi' \
    '    if [[ -e $alone && -z "$QUORATE_TLS_DIR$QUORATE_PEER_TLS_DIR" && ! "$*" =~ --(peer-)?tls-dir ]]; then' \
    '        export QUORATE_PEER_LISTEN="127.0.0.1:${QUORATE_PEER_LISTEN#*:}"' \
    '    fi' \
    'fi' \
    'exec quorate "$@"' >/package/usr/bin/quorate-entrypoint && chmod 755 /package/usr/bin/quorate-entrypoint

FROM $BASE
# Backups in a bucket need the certificates.
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates && apt-get clean && rm -r /var/lib/apt/lists/*
# The fixed number lets Kubernetes check that the user is not root, and keeps volumes readable in the next image.
RUN groupadd --system --gid 379 quorate && useradd --system --uid 379 --gid 379 --home-dir /var/lib/quorate quorate \
    && install -d -o quorate -g quorate /var/lib/quorate && install -d -o quorate -g quorate -m 0700 /var/backups/quorate /etc/quorate
COPY --from=package /package/usr/share/doc/quorate/copyright /usr/share/doc/quorate/
COPY --from=package /package/usr/share/quorate/ /usr/share/quorate/
COPY --from=package /package/usr/bin/ /usr/bin/
RUN quorate --version || { echo "The program does not run on this base. Name a newer one with --build-arg BASE=IMAGE" >&2; exit 1; }
LABEL org.opencontainers.image.title="Quorate" \
    org.opencontainers.image.description="A coordination service for configuration, locks and service discovery" \
    org.opencontainers.image.licenses="Apache-2.0"
USER 379:379
ENV QUORATE_DATA_DIR=/var/lib/quorate/data QUORATE_LISTEN=0.0.0.0:2379 QUORATE_PEER_LISTEN=0.0.0.0:2380
VOLUME /var/lib/quorate
EXPOSE 2379 2380
ENTRYPOINT ["quorate-entrypoint"]
CMD ["serve"]
