# Configuration of checkov, a security linter. Each skipped check has its reason.
compact: true
quiet: true
skip-download: true
framework: [kubernetes, dockerfile]
skip-check:
  # These require an image digest and imagePullPolicy: Always. Only the user knows the digest (image.digest), and with a digest
  # the pull policy is irrelevant. A digest in the examples would soon be out of date.
  - CKV_K8S_43
  - CKV_K8S_15
  # The image has no USER, because a node must take over a bind mount first. test_image.py checks that it then leaves root.
  - CKV_DOCKER_3
