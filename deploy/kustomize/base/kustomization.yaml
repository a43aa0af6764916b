# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
# Three nodes, without encryption and authentication.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - resources.yaml
