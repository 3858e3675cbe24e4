# Three replicas of replicated_app.py, without disks. The backup keeps the data when all of them stop.
#
#   kubectl create secret generic app --from-literal=secret="$SECRET"
#   kubectl create secret generic app-backup --from-literal=BACKUP=s3://company/app \
#     --from-literal=AWS_REGION=… --from-literal=AWS_ACCESS_KEY_ID=… --from-literal=AWS_SECRET_ACCESS_KEY=…
#   kubectl apply -f deployment.yaml
#
# If two replicas are lost at once, the third waits for a recovery:
#
#   kubectl exec deployment/app -- sh -c 'PYSWARM_SECRET=$SECRET pyswarm --on pyswarm://app-peers swarm recover'
apiVersion: v1
kind: Service
metadata:
  name: app-peers
spec:
  # The name has an address for every replica, also for those that are still looking for the swarm.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: app
  ports:
    - name: swarm
      port: 2377
---
apiVersion: v1
kind: Service
metadata:
  name: app
spec:
  selector:
    app: app
  ports:
    - name: http
      port: 80
      targetPort: http
---
# Draining a node must not evict two voters at once.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: app
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 3
  strategy:
    rollingUpdate:
      # An old replica stops only when a new one has a copy of the state.
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app: app
  template:
    metadata:
      labels:
        app: app
    spec:
      # Enough for preStop, open requests, the hand-over of the vote, and the last upload.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app: app
      containers:
        - name: app
          image: replicated-app # see Dockerfile
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          envFrom:
            - secretRef:
                name: app-backup
          env:
            - name: PEERS
              value: app-peers
            - name: SECRET
              valueFrom:
                secretKeyRef:
                  name: app
                  key: secret
          ports:
            - name: http
              containerPort: 8000
            - name: swarm
              containerPort: 2377
          # A replica is ready while it has a copy of the state and a leader. There is no liveness
          # probe, because restarting replicas that wait for a quorum does not bring it back.
          readinessProbe:
            httpGet:
              path: /ready
              port: http
            timeoutSeconds: 3
            periodSeconds: 2
          lifecycle:
            preStop:
              exec:
                command: ["sleep", "5"] # until the Service has stopped sending requests here
          volumeMounts:
            - name: state
              mountPath: /data
      volumes:
        - name: state
          emptyDir: {}
