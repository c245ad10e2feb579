# Compares the output of commands with the expected output. A difference ends the script.

# equal WHAT EXPECTED SEEN
equal() {
    if [ "$2" != "$3" ]; then
        printf 'FAILED: %s\nexpected:\n%s\nseen:\n%s\n' "$1" "$2" "$3" >&2
        exit 1
    fi
    echo "ok: $1"
}

# refused WHAT TEXT COMMAND...
refused() {
    local what="$1" text="$2" out
    shift 2
    if out="$("$@" 2>&1)"; then
        echo "FAILED: $what: it succeeded: $out" >&2
        exit 1
    fi
    case "$out" in
        *"$text"*) echo "ok: $what" ;;
        *) echo "FAILED: $what: it said: $out" >&2 && exit 1 ;;
    esac
}

lines() { printf '%s\n' "$@"; }
