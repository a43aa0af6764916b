# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
# One node in each of three zones, without encryption and authentication.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../base
patches:
  - path: patch-statefulset-quorate.yaml
    target:
      kind: StatefulSet
      name: quorate
