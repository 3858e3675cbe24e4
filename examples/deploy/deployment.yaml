# Three replicas of replicated_app.py, without disks. The backup keeps the data when all of them stop.
#
#   kubectl create secret generic app --from-literal=secret="$SECRET"
#   kubectl create secret generic app-backup --from-literal=BACKUP=s3://company/app \
#     --from-literal=AWS_REGION=… --from-literal=AWS_ACCESS_KEY_ID=… --from-literal=AWS_SECRET_ACCESS_KEY=…
#   kubectl create configmap app-first --from-literal=FIRST_DEPLOYMENT=1
#   kubectl apply -f deployment.yaml
#   kubectl rollout status deployment/app && kubectl delete configmap app-first
#
# Replicas found an empty swarm only while that ConfigMap exists, so a lost state cannot go unnoticed.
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
# Only the replicas, and pods with the label app-client=true, reach the swarm's port. Egress stays
# open for DNS and the backup. Narrow the first rule to your ingress controller and your Prometheus.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: app
spec:
  podSelector:
    matchLabels:
      app: app
  policyTypes: [Ingress]
  ingress:
    - ports:
        - port: 8000
    - ports:
        - port: 2377
      from:
        - podSelector:
            matchLabels:
              app: app
        - podSelector:
            matchLabels:
              app-client: "true"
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
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "8000"
        prometheus.io/path: /metrics # do not route this path from outside the cluster
    spec:
      automountServiceAccountToken: false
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
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              cpu: "2" # one for the server and one for the node, whose heartbeats must not be throttled
              memory: 2560Mi # five times the state's quota, since every replica keeps the state in memory
          envFrom:
            - configMapRef:
                name: app-first
                optional: true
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
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: state
          emptyDir: {}
        - name: tmp
          emptyDir: {}
