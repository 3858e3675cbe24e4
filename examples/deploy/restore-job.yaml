# Copies the state of an earlier time to a new backup location, for the application of deployment.yaml.
# The present backup is not changed.
#
#   1. Set AT and TARGET below.
#   2. kubectl scale deployment/app --replicas=0
#   3. kubectl apply -f restore-job.yaml
#      kubectl wait --for=condition=complete --timeout=1h job/app-restore
#      kubectl logs job/app-restore      # shows the time of the restored state
#   4. Set BACKUP in the Secret app-backup to TARGET.
#   5. kubectl scale deployment/app --replicas=3
#      kubectl delete job/app-restore
apiVersion: batch/v1
kind: Job
metadata:
  name: app-restore
spec:
  backoffLimit: 2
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
        - name: restore
          image: replicated-app # see Dockerfile
          imagePullPolicy: IfNotPresent
          command: ["pyswarm", "restore", "$(BACKUP)", "$(TARGET)", "--at", "$(AT)"]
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
            - name: AT
              value: "2027-01-05T09:30:00Z"
            - name: TARGET
              value: s3://company/app-2
            - name: PYSWARM_SECRET
              valueFrom:
                secretKeyRef:
                  name: app
                  key: secret
      volumes:
        - name: tmp
          emptyDir: {}
