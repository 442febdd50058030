{{- if .Values.clusterResources }}
{{- $name := include "accord.clusterName" . }}
{{- $labels := include "accord.labels" (list . "judicator" dict) }}
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
value: 1000
description: Judicators and gateways get room before executors do.
---
# Refuses fewer judicators even if nothing waits for the Job, as in a rollback or with kubectl apply.
# kubectl scale stays possible, for the manual steps in the guide.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], resourceNames: [judicator], operations: [UPDATE]}
  validations:
    - expression: object.spec.replicas >= oldObject.spec.replicas
      message: judicators.replicas cannot shrink, because the cluster would lose its majority. See "Remove judicators" in the guide.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
---
# Judicators annotate the idle pods that a pool should lose. RBAC would also let them change any pod's image.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}-pods
  labels: {{- $labels | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [UPDATE]}
  matchConditions:
    - name: from-a-judicator
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:judicator'
  validations:
    - expression: object.spec == oldObject.spec && object.metadata.labels == oldObject.metadata.labels
      message: A judicator may change neither the spec nor the labels of a pod.
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}-pods
  labels: {{- $labels | nindent 4 }}
spec:
  policyName: {{ $name }}-pods
  validationActions: [Deny]
{{- end }}
