apiVersion: v2
name: pgtandem
description: PostgreSQL with automatic failover
type: application
version: 0.6.0-dev
appVersion: 0.6.0-dev
kubeVersion: ">=1.29.0-0"
