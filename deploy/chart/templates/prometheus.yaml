{{- $labels := include "quorate.labels" (list . "node") }}
{{- $allLabels := merge (fromYaml $labels) .Values.prometheus.labels | toJson }}
{{- if .Values.prometheus.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ $allLabels }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  podMetricsEndpoints:
    - port: https
      scheme: https
      tlsConfig:
        serverName: {{ .Release.Name }}.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ include "quorate.tlsSecret" . }}, key: ca.crt}
      relabelings:
        # The rules expect one job for each cluster, whose name begins with "quorate".
        - {action: replace, targetLabel: job, replacement: quorate/{{ .Release.Namespace }}/{{ .Release.Name }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end }}
{{- if .Values.prometheus.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ .Release.Name }}
  labels: {{ $allLabels }}
spec: {{- .Files.Get "alerts.yml" | nindent 2 }}
{{- end }}
