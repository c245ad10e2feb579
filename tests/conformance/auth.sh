#!/usr/bin/env bash
# Debian's etcdctl and a cluster of Quorate, over TLS: users, roles and permissions, and what they allow.
#
# ENDPOINTS has the client addresses of all members, with commas. CERTIFICATES has ca.crt, and the certificate of the user
# carol. At the end, access control is enabled. The password of root is `pw`. The user ann has the password `a2`, and may
# use the keys below /ann/.
set -euo pipefail
# A user of etcd may have another version earlier on the PATH. Version 3.7 warns about ETCDCTL_API.
PATH="/usr/bin:$PATH"
[ -z "${TEST_ETCDCTL:-}" ] || hash -p "$TEST_ETCDCTL" etcdctl
unset ETCDCTL_API
export ETCDCTL_ENDPOINTS="https://${ENDPOINTS//,/,https://}"
export ETCDCTL_CACERT="$CERTIFICATES/ca.crt"
# A login must fit into the time to connect, which is 2 s by default.
export ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m
source "$(dirname "${BASH_SOURCE[0]}")/expect.sh"

root() { etcdctl --user root:pw "$@"; }
ann() { etcdctl --user ann:a1 "$@"; }
carol() { etcdctl --cert "$CERTIFICATES/member.crt" --key "$CERTIFICATES/member.key" "$@"; }

# While access control is disabled, everybody may change users and roles.
refused "enable without root" "Error: etcdserver: root user does not exist" etcdctl auth enable
for _ in $(seq 300); do
    # A new cluster has no users before its leader has raised the state version.
    added="$(etcdctl user add root:pw 2>&1)" && break
    sleep 0.1
done
equal "add a user" "User root created" "$added"
refused "add it again" "Error: etcdserver: user name already exists" etcdctl user add root:pw
equal "a password as an option" "User ann created" "$(etcdctl user add ann --new-user-password=a1)"
equal "a user without a password" "User carol created" "$(etcdctl user add carol --no-password)"
equal "list users" "$(lines ann carol root)" "$(etcdctl user list)"
equal "add a role" "Role ops created" "$(etcdctl role add ops)"
refused "add it again" "Error: etcdserver: role name already exists" etcdctl role add ops
equal "list roles" ops "$(etcdctl role list)"
refused "grant a role that does not exist" "Error: etcdserver: role name not found" etcdctl user grant-role ann none
refused "a user who does not exist" "Error: etcdserver: user name not found" etcdctl user get none

# Permissions.
equal "grant a key" "Role ops updated" "$(etcdctl role grant-permission ops read /a)"
etcdctl role grant-permission ops readwrite /ann/ --prefix >/dev/null
etcdctl role grant-permission ops write b d >/dev/null
etcdctl role grant-permission ops read b2 --from-key >/dev/null
etcdctl role grant-permission ops readwrite cluster '(no key)' >/dev/null
shown="$(lines 'Role ops' 'KV Read:' $'\t/a' $'\t[/ann/, /ann0) (prefix /ann/)' $'\t[b2, <open ended>' $'\t[cluster, (no key))' \
    'KV Write:' $'\t[/ann/, /ann0) (prefix /ann/)' $'\t[b, d)' $'\t[cluster, (no key))')"
equal "show a role" "$shown" "$(etcdctl role get ops)"
equal "revoke the right to change the cluster" "Permission of range [cluster, (no key)) is revoked from role ops" \
    "$(etcdctl role revoke-permission ops cluster '(no key)')"
etcdctl role revoke-permission ops b2 --from-key >/dev/null
refused "revoke what was not granted" "Error: etcdserver: permission is not granted to the role" \
    etcdctl role revoke-permission ops /a /b
equal "grant a role" "Role ops is granted to user ann" "$(etcdctl user grant-role ann ops)"
etcdctl user grant-role carol ops >/dev/null
shown="$(lines 'Role ops' 'KV Read:' $'\t/a' $'\t[/ann/, /ann0) (prefix /ann/)' \
    'KV Write:' $'\t[/ann/, /ann0) (prefix /ann/)' $'\t[b, d)')"
equal "show a user with its permissions" "$(lines 'User: ann' '' "$shown")" "$(etcdctl user get ann --detail)"

# The command also adds the role root, and grants it.
equal "enable" "Authentication Enabled" "$(etcdctl auth enable 2>/dev/null)"
refused "no user" "Error: etcdserver: user name is empty" etcdctl get /a
refused "a wrong password" "Error: etcdserver: authentication failed, invalid user ID or password" \
    etcdctl --user root:no user list
refused "a password of a user who has none" "authentication failed, password was given for no password user" \
    etcdctl --user carol:x get /a

# What a user may do.
equal "root may do everything" OK "$(root put /a 1)"
equal "read a key" "$(lines /a 1)" "$(ann get /a)"
equal "write below a prefix" OK "$(ann put /ann/1 one)"
equal "read a prefix" "$(lines /ann/1 one)" "$(ann get --prefix /ann/)"
equal "write a range" 0 "$(ann del b d)"
for denied in "put /a 2" "get b" "get --prefix /" "del b e" "user list" "role list" "user get root" "role get root" \
    "user delete ann" "auth disable"; do
    # shellcheck disable=SC2086 # These are words.
    refused "$denied" "Error: etcdserver: permission denied" ann $denied
done
equal "a user sees itself" "$(lines 'User: ann' 'Roles: ops')" "$(ann user get ann)"
equal "and its roles" "$shown" "$(ann role get ops)"
equal "log in with a certificate" "$(lines /a 1)" "$(carol get /a)"
refused "the rights of its name" "Error: etcdserver: permission denied" carol put /a 2

# The administrator stays.
for change in "user delete root" "user revoke-role root root" "role delete root"; do
    # shellcheck disable=SC2086 # These are words.
    refused "$change" "Error: etcdserver: invalid auth management" root $change
done

# Changes apply at once.
equal "change a password" "Password updated" "$(echo a2 | root user passwd ann --interactive=false)"
refused "the old password" "Error: etcdserver: authentication failed, invalid user ID or password" ann get /a
equal "the new password" "$(lines /a 1)" "$(etcdctl --user ann:a2 get /a)"
equal "revoke a role" "Role ops is revoked from user ann" "$(root user revoke-role ann ops)"
refused "without the role" "Error: etcdserver: permission denied" etcdctl --user ann:a2 get /a
equal "delete a role" "Role ops deleted" "$(root role delete ops)"
equal "its users lose it" "User: carol" "$(root user get carol | sed -n 1p)"
equal "disable" "Authentication Disabled" "$(root auth disable)"
equal "a user name is ignored then" "$(lines /a 1)" "$(ann get /a 2>/dev/null)"

# For the other clients.
etcdctl role add ann >/dev/null
etcdctl role grant-permission ann readwrite /ann/ --prefix >/dev/null
etcdctl user grant-role ann ann >/dev/null
etcdctl auth enable >/dev/null
equal "enabled again" "$(lines ann root)" "$(root role list)"
echo "etcdctl with users: all as it should be"
