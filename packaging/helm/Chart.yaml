apiVersion: v2
name: dstore
description: A strongly consistent, distributed key-value store that speaks the Redis protocol
type: application
version: 0.3.0
appVersion: "0.3.0"
kubeVersion: ">=1.28.0-0"
keywords: [database, key-value, raft, redis]
