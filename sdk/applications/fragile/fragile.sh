#!/bin/sh
# A program for `quorate exec` that fails as its configuration says.
echo "mode $MODE"
case "$MODE" in
crash) kill -KILL $$ ;;
fatal) exit 1 ;;
exit) exit 0 ;;
hang) touch unhealthy ;;
esac
# It ends with `quorate exec`, also if that is killed.
while kill -0 "$PPID"; do sleep 1; done
