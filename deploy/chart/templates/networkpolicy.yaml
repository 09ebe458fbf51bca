{{- if .Values.networkPolicy.enabled }}
{{- $labels := include "quorate.labels" (list . "node") }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- $labels | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {app.kubernetes.io/name: quorate, app.kubernetes.io/instance: {{ .Release.Name }}}
    - from: {{ toJson .Values.networkPolicy.clients }}
      ports:
        - {port: 7001, protocol: TCP}
        - {port: 8001, protocol: TCP}
        {{- if .Values.etcd.enabled }}
        - {port: {{ .Values.etcd.port }}, protocol: TCP}
        {{- end }}
{{- end }}
