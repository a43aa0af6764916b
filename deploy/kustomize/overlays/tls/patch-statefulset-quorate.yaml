# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
- op: replace
  path: /spec/template/metadata/annotations/checksum~1config
  value: ba797d92c77249d9c1b4cbc1cef9269a8e0bf539f6cc3de75f76efd8cf59c879
- op: replace
  path: /spec/template/spec/containers/0/env/7/name
  value: QUORATE_TLS_CLIENT_CERT
- op: replace
  path: /spec/template/spec/containers/0/env/7/value
  value: /etc/quorate-tls/client/tls.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_TLS_CLIENT_KEY
    value: /etc/quorate-tls/client/tls.key
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_TLS_PEER_CERT
    value: /etc/quorate-tls/peer/tls.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_TLS_PEER_KEY
    value: /etc/quorate-tls/peer/tls.key
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_TLS_PEER_CA
    value: /etc/quorate-tls/peer/ca.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_TLS_PEER_NAMES
    value: '*.quorate-peers.$(POD_NAMESPACE).svc.cluster.local'
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_CA
    value: /etc/quorate-tls/client/ca.crt
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_AUTH
    value: 'true'
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_AUTH_ADMIN_PASSWORD_FILE
    value: /etc/quorate-admin/password
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_USER
    value: admin
- op: add
  path: /spec/template/spec/containers/0/env/-
  value:
    name: QUORATE_PASSWORD_FILE
    value: /etc/quorate-admin/password
- op: replace
  path: /spec/template/spec/containers/0/ports/0/name
  value: amqps
- op: replace
  path: /spec/template/spec/containers/0/ports/0/containerPort
  value: 5671
- op: replace
  path: /spec/template/spec/containers/0/ports/1/name
  value: mqtts
- op: replace
  path: /spec/template/spec/containers/0/ports/1/containerPort
  value: 8883
- op: replace
  path: /spec/template/spec/containers/0/ports/2/name
  value: management
- op: replace
  path: /spec/template/spec/containers/0/ports/2/containerPort
  value: 15672
- op: replace
  path: /spec/template/spec/containers/0/ports/3/name
  value: client
- op: replace
  path: /spec/template/spec/containers/0/ports/3/containerPort
  value: 7411
- op: replace
  path: /spec/template/spec/containers/0/ports/4/name
  value: peer
- op: replace
  path: /spec/template/spec/containers/0/ports/4/containerPort
  value: 7421
- op: add
  path: /spec/template/spec/containers/0/ports/-
  value:
    name: http
    containerPort: 7431
    protocol: TCP
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: client-tls
    mountPath: /etc/quorate-tls/client
    readOnly: true
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: peer-tls
    mountPath: /etc/quorate-tls/peer
    readOnly: true
- op: add
  path: /spec/template/spec/containers/0/volumeMounts/-
  value:
    name: admin
    mountPath: /etc/quorate-admin
    readOnly: true
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: client-tls
    secret:
      secretName: quorate-client-tls
      defaultMode: 288
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: peer-tls
    secret:
      secretName: quorate-peer-tls
      defaultMode: 288
- op: add
  path: /spec/template/spec/volumes/-
  value:
    name: admin
    secret:
      secretName: quorate-admin
      defaultMode: 288
