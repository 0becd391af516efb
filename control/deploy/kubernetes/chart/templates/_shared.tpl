{{/* What master and workers share. Except for the first two, each takes a list: the chart's context, and the role. */}}

{{- define "citius.tokenSecret" -}}
{{ .Values.tokenSecret | default (printf "%s-token" .Release.Name) }}
{{- end }}

{{- define "citius.masters" -}}
{{- range $number := until (int .Values.master.replicas) }}
{{- if $number }},{{ end }}{{ $.Release.Name }}-master-{{ $number }}.{{ $.Release.Name }}-master.{{ $.Release.Namespace }}.svc:7700
{{- end }}
{{- end }}

{{- define "citius.labels" -}}
app.kubernetes.io/name: citius
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "citius.statefulSet" -}}
{{- $storage := (get (first .).Values (last .)).storage -}}
serviceName: {{ (first .).Release.Name }}-{{ last . }}
podManagementPolicy: Parallel
selector:
  matchLabels: {{- include "citius.labels" . | nindent 4 }}
volumeClaimTemplates:
  - metadata:
      name: state
    spec:
      accessModes: [ReadWriteOnce]
      {{- with $storage.className }}
      storageClassName: {{ quote . }}
      {{- end }}
      resources:
        requests:
          storage: {{ $storage.size }}
{{- end }}

{{- define "citius.pod" -}}
{{- $values := (first .).Values -}}
{{- $role := get $values (last .) -}}
# The variables of service links would begin with CITIUS_, like settings.
enableServiceLinks: false
automountServiceAccountToken: false
{{- with $values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
imagePullSecrets: {{ toJson $values.imagePullSecrets }}
nodeSelector: {{ toJson $role.nodeSelector }}
tolerations: {{ toJson $role.tolerations }}
# Citius takes each pod for a host. Two votes, or the two copies of an async-through file, must not share a node.
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector:
          matchLabels: {{- include "citius.labels" . | nindent 12 }}
securityContext:
  runAsNonRoot: true
  runAsUser: 7700
  runAsGroup: 7700
  fsGroup: 7700
  # Otherwise each start opens the home to the group, and Citius refuses a shared home.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {{ toJson $role.seccompProfile }}
volumes:
  - name: token
    secret:
      secretName: {{ include "citius.tokenSecret" (first .) }}
  - name: tmp
    emptyDir: {}
  {{- range $values.volumes }}
  - {{ toJson . }}
  {{- end }}
{{- end }}

{{- define "citius.container" -}}
{{- $values := (first .).Values -}}
image: {{ required "set image to the one that you have built from the Dockerfile" $values.image | quote }}
env:
  - name: CITIUS_TOKEN_FILE
    value: /etc/citius/token
  - name: POD_NAME
    valueFrom:
      fieldRef: { fieldPath: metadata.name }
envFrom: {{ toJson $values.envFrom }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
volumeMounts:
  - { name: state, mountPath: /var/lib/citius }
  - { name: token, mountPath: /etc/citius, readOnly: true }
  - { name: tmp, mountPath: /tmp }
  {{- range $values.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
