# Rendered from deploy/helm/quorate by `QUORATE_BLESS=1 cargo xtask check deploy`: change the chart, not this file.
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
data:
  quorate.toml: |
    data_dir = "/var/lib/quorate"

    [listen]
    amqp = "[::]:5672"
    client = "[::]:7411"
    http = "[::]:7431"
    mqtt = "[::]:1883"
    peer = "[::]:7421"

    [log]
    filter = "info,openraft=error,h2=warn"
    format = "json"
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate-admin
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
  policyTypes:
    - Ingress
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - protocol: TCP
          port: http
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate-clients
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
  policyTypes:
    - Ingress
  ingress:
    - from:
        - namespaceSelector: {}
          podSelector:
            matchLabels:
              quorate-client: 'true'
      ports:
        - protocol: TCP
          port: amqp
        - protocol: TCP
          port: mqtt
        - protocol: TCP
          port: client
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: quorate-peers
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
  policyTypes:
    - Ingress
    - Egress
  ingress:
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: quorate
      ports:
        - protocol: TCP
          port: peer
        - protocol: TCP
          port: client
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: quorate
      ports:
        - protocol: TCP
          port: peer
        - protocol: TCP
          port: client
    - ports:
        - protocol: UDP
          port: 53
        - protocol: TCP
          port: 53
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
    app.kubernetes.io/component: client
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
  ports:
    - name: amqp
      port: 5672
      targetPort: amqp
    - name: mqtt
      port: 1883
      targetPort: mqtt
    - name: client
      port: 7411
      targetPort: client
      appProtocol: kubernetes.io/h2c
---
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
    app.kubernetes.io/component: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
  ports:
    - name: peer
      port: 7421
      targetPort: peer
    - name: client
      port: 7411
      targetPort: client
    - name: http
      port: 7431
      targetPort: http
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  namespace: quorate
  labels:
    app.kubernetes.io/name: quorate
    app.kubernetes.io/instance: quorate
    app.kubernetes.io/version: 0.2.0
    app.kubernetes.io/part-of: quorate
spec:
  replicas: 3
  serviceName: quorate-peers
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  minReadySeconds: 10
  revisionHistoryLimit: 5
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
      app.kubernetes.io/instance: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
        app.kubernetes.io/instance: quorate
        app.kubernetes.io/version: 0.2.0
        app.kubernetes.io/part-of: quorate
      annotations:
        checksum/config: 576232974a7689b7db8291ce11a60df2ae8291ba92ae6e8470b3f74f300410e4
    spec:
      serviceAccountName: quorate
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 630
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
                  app.kubernetes.io/instance: quorate
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: quorate
              app.kubernetes.io/instance: quorate
      containers:
        - name: quorate
          image: quorate:0.2.0
          imagePullPolicy: IfNotPresent
          resources:
            limits:
              cpu: '2'
              memory: 2Gi
            requests:
              cpu: '2'
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            capabilities:
              drop:
                - ALL
          args:
            - serve
            - --config
            - /etc/quorate/quorate.toml
          env:
            - name: QUORATE_POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: QUORATE_ZONE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['topology.kubernetes.io/zone']
            - name: QUORATE_PEERS
              value: 1=quorate-0.quorate-peers.$(POD_NAMESPACE).svc.cluster.local:7421,2=quorate-1.quorate-peers.$(POD_NAMESPACE).svc.cluster.local:7421,3=quorate-2.quorate-peers.$(POD_NAMESPACE).svc.cluster.local:7421
            - name: QUORATE_JOIN
              value: 'true'
            - name: QUORATE_ADVERTISE_CLIENT
              value: $(QUORATE_POD).quorate-peers.$(POD_NAMESPACE).svc.cluster.local:7411
            - name: QUORATE_ADVERTISE_PEER
              value: $(QUORATE_POD).quorate-peers.$(POD_NAMESPACE).svc.cluster.local:7421
            - name: QUORATE_INSECURE
              value: 'true'
          ports:
            - name: amqp
              containerPort: 5672
              protocol: TCP
            - name: mqtt
              containerPort: 1883
              protocol: TCP
            - name: client
              containerPort: 7411
              protocol: TCP
            - name: peer
              containerPort: 7421
              protocol: TCP
            - name: http
              containerPort: 7431
              protocol: TCP
          startupProbe:
            httpGet:
              path: /startupz
              port: http
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 180
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          livenessProbe:
            httpGet:
              path: /healthz
              port: http
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              exec:
                command:
                  - /quorate
                  - cluster
                  - drain
                  - --as-node=/etc/quorate/quorate.toml
                  - --unless-all-stop
                  - --timeout=600s
                  - --expires-after=1530s
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
            - name: config
              mountPath: /etc/quorate
              readOnly: true
      volumes:
        - name: config
          configMap:
            name: quorate
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          app.kubernetes.io/name: quorate
          app.kubernetes.io/instance: quorate
      spec:
        accessModes:
          - ReadWriteOnce
        resources:
          requests:
            storage: 20Gi
