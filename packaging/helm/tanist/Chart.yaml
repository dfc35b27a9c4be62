apiVersion: v2
name: tanist
description: A highly available PostgreSQL cluster with proxies, without an operator
type: application
version: 0.4.0
kubeVersion: ">=1.27.0-0"
