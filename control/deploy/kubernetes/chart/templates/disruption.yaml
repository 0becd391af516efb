{{- range $role := list "master" "worker" }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $.Release.Name }}-{{ $role }}
  labels: {{- include "citius.labels" (list $ $role) | nindent 4 }}
spec:
  # Masters keep their majority, and an async-through file one of its two copies.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "citius.labels" (list $ $role) | nindent 6 }}
{{- end }}
