apiVersion: v1
kind: Pod
metadata: {name: application}
spec:
  restartPolicy: Never
  securityContext: {runAsNonRoot: true, runAsUser: 999, seccompProfile: {type: RuntimeDefault}}
  volumes: [{name: app, secret: {secretName: db-app}}]
  containers:
    - name: psql
      image: localhost/pgtandem:1
      imagePullPolicy: Never
      securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumeMounts: [{name: app, mountPath: /etc/pgtandem-app}]
      env:
        - {name: WRITE, valueFrom: {secretKeyRef: {name: db-app, key: uri}}}
        - {name: READ, valueFrom: {secretKeyRef: {name: db-app, key: read-uri}}}
      command: [sh, -ec, 'psql -c "insert into ledger default values" "$WRITE"; psql -c "select 1" "$READ"']
