# Proves every week that each state in the backup of deployment.yaml can be restored. It runs beside the
# application and downloads the whole backup. Alert on its failed Jobs.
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
          automountServiceAccountToken: false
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
                readOnlyRootFilesystem: true
                capabilities:
                  drop: [ALL]
              resources:
                requests:
                  cpu: 250m
                  memory: 256Mi
                limits:
                  cpu: "1"
                  memory: 2560Mi # as much as a replica
              volumeMounts:
                - name: tmp
                  mountPath: /tmp
              envFrom:
                - secretRef:
                    name: app-backup
              env:
                - name: PYSWARM_SECRET
                  valueFrom:
                    secretKeyRef:
                      name: app
                      key: secret
          volumes:
            - name: tmp
              emptyDir: {}
