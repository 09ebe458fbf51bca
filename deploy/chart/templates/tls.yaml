{{- $labels := include "quorate.labels" (list . "node") }}
{{- $secret := include "quorate.tlsSecret" . }}
{{- $pods := print "*." (include "quorate.podDomain" .) }}
{{- $names := concat (list $pods (print $pods "." .Values.clusterDomain) "localhost") (include "quorate.serviceNames" . | splitList ",") }}
{{- $manager := .Values.tls.certManager }}
{{- if or $manager.enabled $manager.issuerRef }}
{{- if .Values.tls.existingSecret }}
{{- fail "tls.existingSecret and tls.certManager are both set; choose one" }}
{{- end }}
{{- if not (or (eq ($manager.issuerRef.kind | default "Issuer") "Issuer") $manager.trustAllCertificatesOfIssuer) }}
{{- fail "every service with a certificate from tls.certManager.issuerRef would have full access; use tls.certManager.enabled=true instead, or confirm with tls.certManager.trustAllCertificatesOfIssuer=true" }}
{{- end }}
{{- if not $manager.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}-self-signed
  labels: {{- $labels | nindent 4 }}
spec: {selfSigned: {}}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}-ca
  labels: {{- $labels | nindent 4 }}
spec:
  isCA: true
  secretName: {{ .Release.Name }}-ca
  issuerRef: {name: {{ .Release.Name }}-self-signed}
  commonName: {{ .Release.Name }}-ca
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  duration: 87600h
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  ca: {secretName: {{ .Release.Name }}-ca}
---
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
spec:
  secretName: {{ $secret }}
  issuerRef: {{ toJson ($manager.issuerRef | default (dict "name" .Release.Name)) }}
  commonName: {{ .Release.Name }}
  dnsNames: {{ toJson $names }}
  ipAddresses: [127.0.0.1]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8}
  # A node warns 30 days before its certificate expires.
  duration: 8760h
  renewBefore: 1440h
{{- else if not .Values.tls.existingSecret }}
{{- $authority := (lookup "v1" "Secret" .Release.Namespace (print .Release.Name "-ca")).data }}
{{- $certificate := (lookup "v1" "Secret" .Release.Namespace $secret).data }}
{{- if not $certificate }}
{{- if not $authority }}
{{- $new := genCA (print .Release.Name "-ca") 3650 }}
{{- $authority = dict "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- $signer := buildCustomCert (get $authority "tls.crt") (get $authority "tls.key") }}
{{- $new := genSignedCert .Release.Name (list "127.0.0.1") $names 3650 $signer }}
{{- $certificate = dict "ca.crt" (get $authority "tls.crt") "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
{{- end }}
{{- range $name, $data := dict $secret $certificate (print .Release.Name "-ca") $authority }}
{{- if $data }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
type: kubernetes.io/tls
data: {{ toJson $data }}
{{- end }}
{{- end }}
{{- end }}
