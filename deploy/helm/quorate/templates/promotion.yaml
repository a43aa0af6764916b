{{- with ternary "" .Values.promotion (eq .Values.promotion "stop") }}
# The StatefulSet has no pod during a promotion. The command locks the volume, so it fails if the standby still runs.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" $ }}-promotion-{{ . }}
  {{- include "quorate.metadata" $ | nindent 2 }}
spec:
  # A refused promotion must not succeed later, when no operator watches.
  backoffLimit: 0
  template:
    metadata:
      # With the labels of a node, the network policy lets the command find out whether a voter answers.
      labels:
        {{- include "quorate.labels" $ | nindent 8 }}
    spec:
      {{- include "quorate.podSettings" $ | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: quorate
          {{- include "quorate.containerSettings" $ | nindent 10 }}
          args:
            - cluster
            - recover
            - --data-dir=/var/lib/quorate
            {{- if ne . "plan" }}
            - --yes
            {{- end }}
            {{- if eq . "start-empty" }}
            - --start-empty
            {{- end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/quorate }
            # The plan works on a copy of the row store.
            - { name: scratch, mountPath: /tmp }
      volumes:
        - name: data
          persistentVolumeClaim: { claimName: data-{{ include "quorate.firstPod" $ }} }
        - name: scratch
          emptyDir: {}
{{- end }}
