{{- $labels := include "quorate.labels" (list . "node") -}}
# Clients connect here, and reach a ready node.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: https, port: 8001}
    - {name: native, port: 7001}
    {{- if .Values.etcd.enabled }}
    - {name: etcd, port: {{ .Values.etcd.port }}, targetPort: etcd}
    {{- end }}
---
# This Service names the pods. A pod needs its name to become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-pods
  labels: {{- $labels | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: https, port: 8001}
    - {name: peers, port: 7001, protocol: UDP}
