apiVersion: v2
name: quorate
description: A coordination service with keys, leases, watches, locks and service discovery
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.26.0-0"
