apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-s3
  labels: {{- include "citius.labels" (list . "s3") | nindent 4 }}
spec:
  selector: {{- include "citius.labels" (list . "worker") | nindent 4 }}
  {{- if semverCompare ">=1.34-0" .Capabilities.KubeVersion.Version }}
  trafficDistribution: PreferSameNode
  {{- end }}
  ports:
    - { name: s3, port: 7703 }
