{{- with $secret := .Values.monitoring.secret }}
{{- $labels := merge (include "citius.labels" (list $ "monitoring") | fromYaml) $.Values.monitoring.labels }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $.Release.Name }}
  labels: {{ toJson $labels }}
spec:
  # The alerts rely on the job `citius`. Masters also report their workers.
  jobLabel: app.kubernetes.io/name
  selector:
    matchLabels: {{- include "citius.labels" (list $ "master") | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      scheme: https
      interval: 15s
      authorization:
        credentials: { name: {{ quote $secret }}, key: token }
      tlsConfig:
        serverName: {{ $.Release.Name }}-master.{{ $.Release.Namespace }}.svc
        ca:
          secret: { name: {{ quote $secret }}, key: ca.crt }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $.Release.Name }}
  labels: {{ toJson $labels }}
spec: {{- $.Files.Get "files/alerts.yml" | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-dashboard
  labels: {{ merge (dict "grafana_dashboard" "1") $labels | toJson }}
data:
  citius.json: {{ $.Files.Get "files/dashboard.json" | toJson }}
{{- end }}
