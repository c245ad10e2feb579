"""Registers one instance with Quorate's own library, until stdin ends. QUORATE_ENDPOINTS names the cluster."""

import sys

import quorate


def main() -> None:
    service, instance, host, port = sys.argv[1:]
    with quorate.connect() as cluster:
        cluster.register(service, instance, address=host, port=int(port), tags=["metrics"], zone="east")
        print("registered", flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
