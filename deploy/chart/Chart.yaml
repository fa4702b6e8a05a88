apiVersion: v2
name: pgtandem
description: PostgreSQL with automatic failover
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.29.0-0"
