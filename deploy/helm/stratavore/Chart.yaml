apiVersion: v2
name: stratavore
description: Run coding agents on your own machines
type: application
version: 0.1.0
kubeVersion: ">=1.27.0-0"
