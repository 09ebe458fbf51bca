{{- with .Values.recover }}
{{- if .pod }}
{{- $args := list "recover" "/var/lib/quorate/data" (ternary "--confirm" "" .confirm) (ternary "--stop-at-hole" "" .stopAtHole) (ternary "--skip-holes" "" (.skipHoles | default false)) | compact }}
{{ include "quorate.job" (dict "root" $ "component" "recover" "pod" .pod "args" $args) }}
{{- else if .confirm }}
{{- fail "recover.confirm is set without recover.pod; set it to false, so that it cannot confirm a later recovery" }}
{{- end }}
{{- end }}
