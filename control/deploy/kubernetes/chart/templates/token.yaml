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
---
# The node token, which can only act for users. Servers derive it from the cluster's token in the same way.
apiVersion: v1
kind: Secret
metadata: {{- include "citius.csiMetadata" (list . "node-token") | nindent 2 }}
data:
  token: {{ $token | b64dec | trim | lower | printf "citius node token %s" | sha256sum | substr 24 64 | printf "c17105010000000000000000%s" | b64enc }}
{{- end }}
{{- end }}
