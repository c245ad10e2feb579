# An image with the Debian package. Build it on Debian 12, or use the image of your release below:
#
#   make package
#   docker build --file deploy/Dockerfile --tag quorate target/package
FROM debian:bookworm-slim
COPY quorate_*.deb /tmp/
# The fixed number lets Kubernetes check that the user is not root, and keeps volumes readable in the next image.
RUN groupadd --system --gid 379 quorate && useradd --system --uid 379 --gid 379 --home-dir /var/lib/quorate quorate
RUN apt-get update && apt-get install --yes --no-install-recommends ca-certificates /tmp/quorate_*.deb && rm -r /var/lib/apt/lists/*
RUN install -d -o quorate -g quorate /var/lib/quorate
USER 379:379
# Other containers need the name or address of this one: set QUORATE_ADVERTISE and QUORATE_PEER_ADVERTISE.
ENV QUORATE_DATA_DIR=/var/lib/quorate/data QUORATE_LISTEN=0.0.0.0:2379 QUORATE_PEER_LISTEN=0.0.0.0:2380
VOLUME /var/lib/quorate
EXPOSE 2379 2380
ENTRYPOINT ["quorate"]
CMD ["serve"]
