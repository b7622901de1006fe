apiVersion: v2
name: millrace
description: A database for durable, partitioned event streams over HTTP.
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.27.0-0"
keywords: [events, streams, sse, webhooks]
