# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /spec/template/metadata/annotations/checksum~1config
  value: 42741950eea86442d345da0aeb4f6496ce55d9670fa5ccf96c2d74c2105fcc4e
- op: replace
  path: /spec/template/spec/terminationGracePeriodSeconds
  value: 60
- op: remove
  path: /spec/template/spec/affinity/podAntiAffinity/requiredDuringSchedulingIgnoredDuringExecution
- op: add
  path: /spec/template/spec/affinity/podAntiAffinity/preferredDuringSchedulingIgnoredDuringExecution
  value:
    - weight: 100
      podAffinityTerm:
        topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels:
            app.kubernetes.io/name: quorate
            app.kubernetes.io/instance: quorate
- op: replace
  path: /spec/template/spec/containers/0/resources/limits/cpu
  value: '1'
- op: replace
  path: /spec/template/spec/containers/0/resources/limits/memory
  value: 512Mi
- op: replace
  path: /spec/template/spec/containers/0/resources/requests/cpu
  value: 250m
- op: replace
  path: /spec/template/spec/containers/0/resources/requests/memory
  value: 512Mi
- op: replace
  path: /spec/template/spec/containers/0/lifecycle/preStop/exec/command/5
  value: --timeout=30s
- op: replace
  path: /spec/template/spec/containers/0/lifecycle/preStop/exec/command/6
  value: --expires-after=960s
- op: replace
  path: /spec/volumeClaimTemplates/0/spec/resources/requests/storage
  value: 2Gi
