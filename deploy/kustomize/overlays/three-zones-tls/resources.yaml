# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-ca
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  isCA: true
  commonName: quorate
  secretName: quorate-ca
  duration: 87600h
  renewBefore: 8760h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Never
  issuerRef:
    kind: Issuer
    name: quorate-self-signed
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-client
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  secretName: quorate-client-tls
  commonName: quorate
  dnsNames:
    - '*.quorate-peers.quorate.svc.cluster.local'
    - quorate
    - quorate.quorate
    - quorate.quorate.svc
    - quorate.quorate.svc.cluster.local
    - localhost
  ipAddresses:
    - 127.0.0.1
  usages:
    - digital signature
    - server auth
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: Issuer
    name: quorate-ca
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: quorate-peer
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  secretName: quorate-peer-tls
  commonName: quorate-peer
  dnsNames:
    - '*.quorate-peers.quorate.svc.cluster.local'
  usages:
    - digital signature
    - server auth
    - client auth
  duration: 2160h
  renewBefore: 720h
  privateKey:
    algorithm: ECDSA
    size: 256
    rotationPolicy: Always
  issuerRef:
    kind: Issuer
    name: quorate-ca
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate-ca
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  ca:
    secretName: quorate-ca
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: quorate-self-signed
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  selfSigned: {}
