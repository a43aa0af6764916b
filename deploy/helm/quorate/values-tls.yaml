# Encrypted and authenticated. Needs cert-manager, or certificates of your own: see README.md.
insecure: false
tls:
  enabled: true
auth:
  enabled: true
