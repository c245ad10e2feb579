# Turns the output of javap into a list of the public API, with one promise in each line.
{ gsub(/java\.(lang|util|time)\.|quorate\./, ""); sub(/;$/, "") }
/^[^ ].*\{$/ {
    match($0, /(class|interface) [A-Za-z0-9$]+/)
    type = substr($0, RSTART, RLENGTH)
    sub(/.* /, "", type)
    outer = type
    sub(/\$.*/, "", outer)
    is_public[type] = /^public/
    outers[type] = outer
    lines[$0] = type
}
/^  (public|protected)/ { $1 = $1; lines[type ": " $0] = type }
END {
    for (line in lines) {
        if (is_public[lines[line]] && is_public[outers[lines[line]]]) print line
    }
}
