# Three replicas of replicated_app.py, each with a disk: the data survives a stop of all of them.
#
#   kubectl create secret generic app --from-literal=secret="$SECRET"
#   kubectl apply -f statefulset.yaml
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
    spec:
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
            capabilities:
              drop: [ALL]
          envFrom:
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
  volumeClaimTemplates:
    - metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 1Gi
