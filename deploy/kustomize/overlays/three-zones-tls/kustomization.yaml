# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
# One node in each of three zones, encrypted and authenticated; needs cert-manager.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
  - resources.yaml
patches:
  - path: patch-configmap-quorate.yaml
    target:
      kind: ConfigMap
      name: quorate
  - path: patch-networkpolicy-quorate-clients.yaml
    target:
      kind: NetworkPolicy
      name: quorate-clients
  - path: patch-service-quorate.yaml
    target:
      kind: Service
      name: quorate
  - path: patch-statefulset-quorate.yaml
    target:
      kind: StatefulSet
      name: quorate
