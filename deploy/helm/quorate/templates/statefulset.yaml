apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}
  {{- include "quorate.metadata" . | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  {{- if gt (int .Values.firstNodeId) 1 }}
  ordinals: { start: {{ include "quorate.firstOrdinal" . }} }
  {{- end }}
  serviceName: {{ include "quorate.name" . }}-peers
  # The nodes must run at the same time to form the cluster or to recover from a power cut. With this policy a rollout
  # continues while a pod is down, so the preStop hook has to hold it back.
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: { partition: 0 }
  minReadySeconds: {{ .Values.probes.minReadySeconds }}
  revisionHistoryLimit: 5
  # Kubernetes never deletes a volume.
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels:
      {{- include "quorate.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "quorate.labels" . | nindent 8 }}
      annotations:
        # A change of the configuration file restarts the pods, one at a time.
        checksum/config: {{ include "quorate.toml" . | sha256sum }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "quorate.name" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        # Avoids changing the owner of every file in the volume at each start.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      # Time for the drain plus the shutdown of the process.
      terminationGracePeriodSeconds: {{ add .Values.drain.timeoutSeconds .Values.drain.stopSeconds }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "quorate.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "quorate.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: {{ .Values.zoneSpread }}
          labelSelector:
            matchLabels:
              {{- include "quorate.selector" . | nindent 14 }}
      containers:
        - name: quorate
          image: {{ include "quorate.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            runAsNonRoot: true
            capabilities: { drop: [ALL] }
          args: [serve, --config, /etc/quorate/quorate.toml]
          env:
            - name: QUORATE_POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            # Since Kubernetes 1.35, a pod has its machine's zone label (KEP-4742). On older versions the zone is empty.
            - name: QUORATE_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            - name: QUORATE_PEERS
              value: {{ include "quorate.peers" . | quote }}
            # Pods that are not in QUORATE_PEERS join the cluster. The others ignore this setting.
            - name: QUORATE_JOIN
              value: "true"
            {{- if .Values.standby }}
            - name: QUORATE_STANDBY
              value: "true"
            {{- end }}
            {{- if contains "{index}" .Values.advertisedAddress }}
            - name: POD_INDEX
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" } }
            {{- end }}
            - name: QUORATE_ADVERTISE_CLIENT
              value: {{ include "quorate.advertisedAddress" . | quote }}
            - name: QUORATE_ADVERTISE_PEER
              value: $(QUORATE_POD).{{ include "quorate.peerDomain" . }}:7421
            {{- if .Values.insecure }}
            - name: QUORATE_INSECURE
              value: "true"
            {{- end }}
            {{- include "quorate.secureEnv" . | nindent 12 }}
          ports:
            {{- range include "quorate.clientPorts" . | fromJsonArray }}
            - { name: {{ .name }}, containerPort: {{ .port }}, protocol: TCP }
            {{- end }}
            - { name: peer, containerPort: 7421, protocol: TCP }
            - { name: http, containerPort: 7431, protocol: TCP }
          # The node has read its disk, or is halted and waits for the operator. Does not depend on other nodes.
          startupProbe:
            httpGet: { path: /startupz, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: {{ div .Values.probes.startupSeconds 5 }}
          # The node is a voter, has caught up with its leaders, has tried to import the definitions, and is not draining.
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 2
          # The process answers. Does not depend on a majority, because a restart would not bring one back.
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          lifecycle:
            preStop:
              exec:
                command:
                  {{- include "quorate.drain" . | nindent 18 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            - { name: config, mountPath: /etc/quorate, readOnly: true }
            {{- if .Values.definitions.secret }}
            - { name: definitions, mountPath: /etc/quorate-definitions, readOnly: true }
            {{- end }}
            {{- range $index, $vhost := keys .Values.links.secrets | sortAlpha }}
            - { name: links-{{ $index }}, mountPath: {{ printf "/etc/quorate-links/%s" (urlquery $vhost) | quote }}, readOnly: true }
            {{- end }}
            {{- if .Values.tls.enabled }}
            - { name: client-tls, mountPath: /etc/quorate-tls/client, readOnly: true }
            - { name: peer-tls, mountPath: /etc/quorate-tls/peer, readOnly: true }
            {{- end }}
            {{- if .Values.auth.enabled }}
            - { name: admin, mountPath: /etc/quorate-admin, readOnly: true }
            {{- with .Values.auth.jwksConfigMap }}
            - { name: jwks, mountPath: /etc/quorate-jwks, readOnly: true }
            {{- end }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ include "quorate.name" . }} }
        {{- with .Values.definitions.secret }}
        - name: definitions
          secret: { secretName: {{ . }}, defaultMode: 0440 }
        {{- end }}
        {{- range $index, $vhost := keys .Values.links.secrets | sortAlpha }}
        - name: links-{{ $index }}
          secret: { secretName: {{ get $.Values.links.secrets $vhost }}, defaultMode: 0440 }
        {{- end }}
        {{- if .Values.tls.enabled }}
        # Mounted without subPath, so that a running pod sees a renewed certificate.
        - name: client-tls
          secret: { secretName: {{ .Values.tls.clientSecret }}, defaultMode: 0440 }
        - name: peer-tls
          secret: { secretName: {{ .Values.tls.peerSecret }}, defaultMode: 0440 }
        {{- end }}
        {{- if .Values.auth.enabled }}
        - name: admin
          secret: { secretName: {{ .Values.auth.adminSecret }}, defaultMode: 0440 }
        {{- with .Values.auth.jwksConfigMap }}
        - name: jwks
          configMap: { name: {{ . }} }
        {{- end }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        labels:
          {{- include "quorate.selector" . | nindent 10 }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
