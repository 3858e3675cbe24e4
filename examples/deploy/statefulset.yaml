# Three replicas of replicated_app.py, each with a disk: the data survives a stop of all of them.
#
#   kubectl create secret generic app --from-literal=secret="$SECRET"
#   kubectl create configmap app-first --from-literal=FIRST_DEPLOYMENT=1
#   kubectl apply -f statefulset.yaml
#   kubectl rollout status statefulset/app && kubectl delete configmap app-first
#
# Replicas found an empty swarm only while that ConfigMap exists, so a lost state cannot go unnoticed.
#
# For a backup as well, create the secret app-backup as in deployment.yaml.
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
kind: StatefulSet
metadata:
  name: app
spec:
  replicas: 3
  serviceName: app-peers
  podManagementPolicy: Parallel # at the first start, no replica is ready until all three run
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
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch # otherwise each start lets the group read the keys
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
                optional: true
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
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
