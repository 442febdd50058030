# helm test: runs a program through a gateway, and checks its output.
apiVersion: v1
kind: Pod
metadata:
  {{- include "accord.metadata" (list . "run-a-program" "test" .Values.gateways.podLabels) | nindent 2 }}
  annotations:
    {{- with .Values.gateways.podAnnotations }}{{ toYaml . | nindent 4 }}{{ end }}
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  {{- include "accord.pod" (dict "root" . "values" (omit .Values.gateways "affinity")) | nindent 2 }}
  automountServiceAccountToken: false
  restartPolicy: Never
  containers:
    - name: test
      {{- include "accord.container" . | nindent 6 }}
      {{- include "accord.commandResources" . | nindent 6 }}
      command: [sh, -ec]
      args:
        - |
          echo 'print(6 * 7)' > /tmp/answer.py
          answer=$(accord run /tmp/answer.py --url http://gateway)
          echo "The program printed $answer."
          test "$answer" = 42
      env:
        - name: ACCORD_TOKEN
          valueFrom: {secretKeyRef: {name: api-tokens, key: helm-test.submitter}}
