apiVersion: v2
name: gossip-cdn
description: A self-hosted CDN and S3-compatible object store, on equal nodes
type: application
version: 0.1.0
appVersion: 0.1.0
kubeVersion: ">=1.25.0-0"
