#!/bin/sh
# Adds the issuer k8s for the audience in $1. It never changes an existing issuer. After a failure, Kubernetes runs it again.
issuers=$(quorate issuer list)
code=$?
if [ $code = 10 ]; then
    echo "Access control refuses this Job. If the issuer k8s is missing, run as root: quorate issuer add k8s --kubernetes --audience $1"
elif [ $code != 0 ]; then
    exit $code
elif echo "$issuers" | grep -q '^k8s '; then
    echo "The issuer k8s exists, and stays as it is."
else
    quorate issuer add k8s --kubernetes --audience "$1"
fi
