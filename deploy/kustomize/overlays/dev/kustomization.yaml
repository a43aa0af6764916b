# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
# Three small nodes that may share one machine.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
patches:
  - path: patch-configmap-quorate.yaml
    target:
      kind: ConfigMap
      name: quorate
  - path: patch-networkpolicy-quorate-clients.yaml
    target:
      kind: NetworkPolicy
      name: quorate-clients
  - path: patch-statefulset-quorate.yaml
    target:
      kind: StatefulSet
      name: quorate
