{{- $master := list . "master" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-master
  labels: {{- include "citius.labels" $master | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "citius.labels" $master | nindent 4 }}
  ports:
    - { name: rpc, port: 7700 }
    - { name: http, port: 7702 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}-master
  labels: {{- include "citius.labels" $master | nindent 4 }}
spec:
  replicas: {{ int .Values.master.replicas }}
  {{- include "citius.statefulSet" $master | nindent 2 }}
  template:
    metadata:
      labels: {{- include "citius.labels" $master | nindent 8 }}
    spec:
      {{- include "citius.pod" $master | nindent 6 }}
      containers:
        - name: master
          {{- include "citius.container" $master | nindent 10 }}
          args:
            - master
            - --listen=0.0.0.0:7700
            - --advertise=$(POD_NAME).{{ .Release.Name }}-master.{{ .Release.Namespace }}.svc:7700
            - --join={{ include "citius.masters" . }}
            - --founder={{ include "citius.masters" . | splitList "," | first }}
            - --http-listen=0.0.0.0:7702
            - --http-host={{ .Release.Name }}-master
            - --http-host={{ .Release.Name }}-master.{{ .Release.Namespace }}.svc
            - {{ required "set root to an under-store that all pods reach, such as s3://bucket/prefix" .Values.root | printf "--root=%s" | quote }}
            {{- range $key, $value := .Values.rootOptions }}
            - {{ kindIs "string" $value | ternary $value (toJson $value) | printf "--option=%s=%s" $key | quote }}
            {{- end }}
            {{- range .Values.master.args }}
            - {{ quote . }}
            {{- end }}
          ports:
            - { name: rpc, containerPort: 7700 }
            - { name: http, containerPort: 7702 }
          resources: {{ toJson .Values.master.resources }}
          # A long log takes its time to replay: 15 minutes are allowed.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            periodSeconds: 2
            failureThreshold: 450
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            timeoutSeconds: 10
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            timeoutSeconds: 10
