{{- if and .Values.csi.enabled .Values.csi.provisionerImage }}
{{- $name := include "citius.driver" . }}
{{- $controller := list . "csi-controller" }}
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ $name }}
  labels: {{- include "citius.labels" $controller | nindent 4 }}
provisioner: {{ $name }}
parameters: { parent: /volumes, onDelete: keep }
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- include "citius.csiMetadata" $controller | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-csi-controller
  labels: {{- include "citius.labels" $controller | nindent 4 }}
rules:
  - { apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete] }
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update] }
  - { apiGroups: [""], resources: [events], verbs: [create, patch] }
  - { apiGroups: [""], resources: [nodes], verbs: [get, list, watch] }
  - { apiGroups: [storage.k8s.io], resources: [storageclasses], verbs: [get, list, watch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-csi-controller
  labels: {{- include "citius.labels" $controller | nindent 4 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-csi-controller }
subjects:
  - { kind: ServiceAccount, name: {{ $name }}-csi-controller, namespace: {{ quote .Values.csi.namespace }} }
---
apiVersion: apps/v1
kind: Deployment
metadata: {{- include "citius.csiMetadata" $controller | nindent 2 }}
spec:
  strategy: { type: Recreate }
  {{- include "citius.csiTemplate" $controller | nindent 2 }}
      serviceAccountName: {{ $name }}-csi-controller
      volumes:
        - { name: socket, emptyDir: {} }
        - { name: token, secret: { secretName: {{ include "citius.csiToken" . }} } }
      containers:
        - name: driver
          image: {{ quote .Values.image }}
          args:
            - csi
            - --name={{ $name }}
            - --socket=/csi/socket
            - --master={{ include "citius.masters" . }}
            - --token-file=/etc/citius/token
          {{- include "citius.unprivileged" . | nindent 10 }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
            - { name: token, mountPath: /etc/citius, readOnly: true }
        - name: provisioner
          image: {{ quote .Values.csi.provisionerImage }}
          args: [--csi-address=/csi/socket, --extra-create-metadata, --timeout=2m]
          {{- include "citius.unprivileged" . | nindent 10 }}
          volumeMounts:
            - { name: socket, mountPath: /csi }
{{- end }}
