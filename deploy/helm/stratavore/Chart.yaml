apiVersion: v2
name: stratavore
description: AI coding-agent sessions on a farm of machines, as if they were one terminal
type: application
version: 0.1.0
kubeVersion: ">=1.27.0-0"
