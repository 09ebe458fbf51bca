{{/* The labels of a component, from a list of the root context and the component's name. No upgrade changes them. */}}
{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ (first .).Release.Name }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The domain of the pods' names. */}}
{{- define "quorate.podDomain" -}}
{{ .Release.Name }}-pods.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The names under which clients reach any node, separated by commas. */}}
{{- define "quorate.serviceNames" -}}
{{- $name := printf "%s.%s" .Release.Name .Release.Namespace -}}
{{ concat (list .Release.Name $name (print $name ".svc") (print $name ".svc." .Values.clusterDomain)) .Values.tls.extraNames | join "," }}
{{- end }}

{{- define "quorate.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (print .Release.Name "-tls") }}
{{- end }}

{{- define "quorate.tlsVolume" -}}
name: tls
secret:
  secretName: {{ include "quorate.tlsSecret" . }}
  defaultMode: 288 # 0440
{{- end }}

{{/* Not empty while a Job needs the volumes, so that no other pod may run. */}}
{{- define "quorate.stopped" -}}
{{ or .Values.restore.file .Values.recover.pod }}
{{- end }}

{{/* The specification of a claim, from `storage` or `backup.storage`. */}}
{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
resources:
  requests: {storage: {{ .size | quote }}}
{{- with .className }}
storageClassName: {{ quote . }}
{{- end }}
{{- end }}

{{/* The fields that all pods share. */}}
{{- define "quorate.pod" -}}
# The variables for a Service named quorate would have the prefix of the program's settings.
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $field }}
{{ $field }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "quorate.container" -}}
image: {{ quote .Values.image }}
imagePullPolicy: {{ .Values.imagePullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end }}

{{/* A Job that runs `args` on the volume of `pod`. The claim `backups` is optional. */}}
{{- define "quorate.job" -}}
{{- $labels := include "quorate.labels" (list .root .component) -}}
apiVersion: batch/v1
kind: Job
metadata:
  # A Job cannot be changed, so other values make another Job.
  name: {{ .root.Release.Name }}-{{ .component }}-{{ toJson .root.Values | sha256sum | trunc 6 }}
  labels: {{- $labels | nindent 4 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "quorate.pod" .root | nindent 6 }}
      restartPolicy: Never
      automountServiceAccountToken: false
      # All machines have the same value of this key, so the Job starts after the last node has stopped.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/os
              labelSelector:
                matchLabels: {{- include "quorate.labels" (list .root "node") | nindent 18 }}
      containers:
        - name: {{ .component }}
          {{- include "quorate.container" .root | nindent 10 }}
          args: {{ toJson .args }}
          resources: {{ toJson .root.Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            {{- if .backups }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ .pod }}}
        {{- with .backups }}
        - name: backups
          persistentVolumeClaim: {claimName: {{ quote . }}}
        {{- end }}
{{- end }}
