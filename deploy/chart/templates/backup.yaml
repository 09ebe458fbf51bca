{{- if .Values.backup.enabled }}
{{- $labels := include "quorate.labels" (list . "backup") }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
  labels: {{- $labels | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "quorate.claim" .Values.backup.storage | nindent 2 }}
---
# The program has its own schedule, which names the backups, retries a failure and removes old backups.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ .Release.Name }}-backup
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ if include "quorate.stopped" . }}0{{ else }}1{{ end }}
  # Only one machine can mount the volume.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      automountServiceAccountToken: false
      containers:
        - name: backup
          {{- include "quorate.container" . | nindent 10 }}
          args: [snapshot, save, /backups, --every={{ .Values.backup.every }}, --keep={{ .Values.backup.keep }}]
          env:
            - {name: QUORATE_TLS_DIR, value: /etc/quorate/tls}
            - {name: QUORATE_ENDPOINTS, value: "{{ .Release.Name }}.{{ .Release.Namespace }}.svc:8001"}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {{ toJson (.Values.resources.limits | default dict) }}
          volumeMounts:
            - {name: backups, mountPath: /backups}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
      volumes:
        - name: backups
          persistentVolumeClaim: {claimName: {{ .Release.Name }}-backups}
        - {{ include "quorate.tlsVolume" . | indent 10 | trim }}
{{- end }}
