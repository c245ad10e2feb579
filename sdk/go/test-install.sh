#!/usr/bin/env bash
# Installs the library as README.md says, from the archive and from a git URL, and runs the README's program.
# The program also has its own stubs.
# Usage: test-install.sh ARCHIVE STUB_FOLDER
set -euo pipefail
export ARCHIVE=$1
readme=$(cd "$(dirname "$0")" && pwd)/README.md
program=$(command -v "${QUORATE_BIN:-quorate}")
unset "${!QUORATE_@}" "${!GIT_@}"
work=$(mktemp -d)
"$program" serve --data-dir "$work/data" --listen 127.0.0.1:0 --peer-listen 127.0.0.1:0 \
  --disk-reserve-bytes 1048576 2>"$work/log" &
member=$!
trap 'kill -9 "$member" || true; wait "$member" 2>/dev/null || true; rm -rf "$work"' EXIT

# Git maps the URL to a local folder, and may use no other transport.
export REPOSITORY=git.invalid/quorate.git GOPRIVATE=git.invalid GIT_CONFIG_GLOBAL=$work/gitconfig
git config --global "url.file://$work/repository.insteadOf" https://git.invalid/quorate
git config --global protocol.allow never
git config --global protocol.file.allow always
git config --global user.name test
git config --global user.email test@quorate.invalid
git init -q -b main "$work/repository"
mkdir "$work/repository/sdk"
tar -xzf "$ARCHIVE" -C "$work"
mv "$work/quorate-go" "$work/repository/sdk/go"
git -C "$work/repository" add .
# With a fixed date, the same sources give the same version, which Go's caches already have.
GIT_AUTHOR_DATE=2020-01-01T00:00:00Z GIT_COMMITTER_DATE=2020-01-01T00:00:00Z git -C "$work/repository" commit -q -m sources
COMMIT=$(git -C "$work/repository" rev-parse HEAD)
export COMMIT

until endpoint=$(sed -n 's/.*serving .*clients=\([^ ]*\) .*/\1/p' "$work/log") && [ -n "$endpoint" ]; do
  if ! kill -0 "$member" || ((SECONDS > 60)); then
    echo "the member did not start:" && cat "$work/log" && exit 1
  fi
  sleep 0.1
done

for source in "the archive" "a git URL"; do
  cd "$(mktemp -d "$work/app.XXXXXX")"
  go mod init app.invalid/app 2>/dev/null
  awk '/^```$/ && inside { exit } inside { print } /^```go$/ { inside = 1 }' "$readme" >main.go
  install=$(grep "^| $source" "$readme" | awk -F '`' '{ print $(NF - 1) }')
  bash -euc "$install"
  go mod tidy
  # The stubs come after tidy, which would otherwise take the newest protobuf instead of the pinned one.
  cp -R "$2" own
  echo 'package main; import _ "app.invalid/app/own"' >own.go
  output=$(QUORATE_ENDPOINTS=$endpoint QUORATE_TIMEOUT=60s go run .)
  if [[ $output != $'orders is at 10.0.0.7:8080\nbacking up with token '[1-9]* ]]; then
    echo "from $source, the README's program has printed: $output" && exit 1
  fi
  echo "ok: the README's program runs with the library from $source"
done
