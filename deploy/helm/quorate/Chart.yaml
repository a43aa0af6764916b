apiVersion: v2
name: quorate
description: A clustered, durable publish/subscribe broker
type: application
version: 0.2.0
appVersion: "0.2.0"
# persistentVolumeClaimRetentionPolicy is enabled by default since Kubernetes 1.27.
kubeVersion: ">=1.27.0-0"
