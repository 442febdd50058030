apiVersion: v2
name: accord
description: Compiles, runs and judges untrusted code in sandboxes
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.30.0-0"
