#!/bin/sh
# Gives the agents the user and the role in $1. They may register their hosts, and the services in the further arguments.
# After a failure, Kubernetes runs it again. Exit code 4 means that the name exists.
set -e
name=$1 password=/run/secrets/quorate/agent-password/password
shift
quorate role add "$name" || [ $? = 4 ]
for service in @hosts "$@"; do
    quorate role grant "$name" read-write "/services/$service/"
done
# Setting the password ends the user's sessions, so a right one stays.
quorate user add "$name" <$password || quorate --user "$name" --password-file $password auth status ||
    quorate user password "$name" <$password
quorate user grant "$name" "$name"
