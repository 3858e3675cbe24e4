# Proves every week that each state in the backup of deployment.yaml can be restored. It runs beside the
# application, downloads the whole backup, and needs as much memory as a replica. Alert on its failed Jobs.
#
#   kubectl apply -f verify-cronjob.yaml
#   kubectl create job --from=cronjob/app-verify app-verify-now
apiVersion: batch/v1
kind: CronJob
metadata:
  name: app-verify
spec:
  schedule: "17 3 * * 0"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 1
      template:
        spec:
          restartPolicy: Never
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: verify
              image: replicated-app # see Dockerfile
              imagePullPolicy: IfNotPresent
              command: ["pyswarm", "backups", "$(BACKUP)", "--verify"]
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop: [ALL]
              envFrom:
                - secretRef:
                    name: app-backup
              env:
                - name: PYSWARM_SECRET
                  valueFrom:
                    secretKeyRef:
                      name: app
                      key: secret
