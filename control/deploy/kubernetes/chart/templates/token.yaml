{{- if not .Values.tokenSecret }}
{{- $name := include "citius.tokenSecret" . }}
{{- $token := lookup "v1" "Secret" .Release.Namespace $name | dig "data" "token" (randBytes 32 | sha256sum | b64enc) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "citius.labels" (list . "token") | nindent 4 }}
  annotations:
    # It outlives the release, as the volumes do.
    helm.sh/resource-policy: keep
data:
  token: {{ $token }}
{{- if .Values.csi.enabled }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "citius.csiMetadata" (list . "csi-token") | nindent 2 }}
data:
  token: {{ $token }}
{{- end }}
{{- end }}
