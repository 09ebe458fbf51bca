{{- $labels := include "quorate.labels" (list . "node") -}}
{{- $host := print "$(POD_NAME)." (include "quorate.podDomain" .) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  # The nodes read this number from the apiserver. The template must not depend on it, or scaling would restart every pod.
  replicas: {{ if include "quorate.stopped" . }}0{{ else }}{{ .Values.replicas }}{{ end }}
  serviceName: {{ .Release.Name }}-pods
  # No pod is ready without a quorum, so no pod may wait for another to be ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      serviceAccountName: {{ .Release.Name }}
      # This covers the sleep below, and the 20 s for which a surplus node waits for its removal.
      terminationGracePeriodSeconds: 45
      {{- $term := dict "topologyKey" .Values.antiAffinity.topologyKey "labelSelector" (dict "matchLabels" (fromYaml $labels)) }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity.mode "required" }}
          requiredDuringSchedulingIgnoredDuringExecution: [{{ toJson $term }}]
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution: [{weight: 100, podAffinityTerm: {{ toJson $term }}}]
          {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - --pods=kubernetes
            - --engine={{ .Values.engine }}
            - --data-dir=/var/lib/quorate/data
            - --listen=[::]:7001
            - --http=[::]:8001
            - --advertise={{ $host }}:7001
            - --http-name={{ include "quorate.serviceNames" . }},{{ $host }}.{{ .Values.clusterDomain }}
            {{- if .Values.etcd.enabled }}
            - --etcd=[::]:{{ .Values.etcd.port }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            # The commands of 'kubectl exec' read these variables too.
            - {name: QUORATE_TLS_DIR, value: /etc/quorate/tls}
            - {name: QUORATE_ENDPOINTS, value: "localhost:8001"}
          ports:
            - {name: peers, containerPort: 7001, protocol: UDP}
            - {name: native, containerPort: 7001, protocol: TCP}
            - {name: https, containerPort: 8001}
            {{- if .Values.etcd.enabled }}
            - {name: etcd, containerPort: {{ .Values.etcd.port }}}
            {{- end }}
          # A node that is starting is live, so it needs no startup probe.
          livenessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /health/live}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {scheme: HTTPS, port: https, path: /health/ready}
            periodSeconds: 2
            timeoutSeconds: 4
          lifecycle:
            # Services stop sending new connections to the pod before the node gets SIGTERM.
            preStop: {sleep: {seconds: 5}}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
      volumes:
        - {{ include "quorate.tlsVolume" . | indent 10 | trim }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec: {{- include "quorate.claim" .Values.storage | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $labels | nindent 6 }}
