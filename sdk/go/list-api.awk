# Turns the output of `go doc -all` into a list of the public API, with one promise in each line.
# Declarations begin in the first column, and their members with a tab.
/^package / { package = $2; is_code = 0 }
/^(CONSTANTS|VARIABLES|FUNCTIONS|TYPES)$/ { is_code = 1 }
{ sub(/[ \t]*\/\/.*/, "") }
!is_code { next }
/^(const|var|func|type) / { head = /[({]$/ ? $0 : ""; count = methods = 0; print package ": " $0; next }
# A new method breaks each type that implements the interface.
/^[)}]/ { if (head ~ /interface/ && methods) print package ": " head " " methods " methods"; head = "" }
head && /^\t/ {
    $1 = $1
    # The position of a constant without a value is its value.
    print package ": " head " " $0 (head ~ /^const/ && NF == 1 ? " = " count : "")
    count++
    if (/\(/) methods++
}
