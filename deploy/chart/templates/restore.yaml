{{- with .Values.restore.file }}
{{- if $.Values.recover.pod }}
{{- fail "restore.file and recover.pod are both set; choose one" }}
{{- end }}
{{- $pod := print $.Release.Name "-0" }}
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $pod }}
  labels: {{- include "quorate.labels" (list $ "node") | nindent 4 }}
  annotations: {helm.sh/resource-policy: keep}
spec: {{- include "quorate.claim" $.Values.storage | nindent 2 }}
---
{{- $args := list "snapshot" "restore" (print "/backups/" .) "--data-dir=/var/lib/quorate/data" (print "--engine=" $.Values.engine) "--id=1" }}
{{- $backups := $.Values.restore.claim | default (print $.Release.Name "-backups") }}
{{ include "quorate.job" (dict "root" $ "component" "restore" "pod" $pod "args" $args "backups" $backups) }}
{{- end }}
