# Three replicas of replicated_app.py, each with a disk: the data survives a stop of all of them.
#
#   kubectl create secret generic app --from-literal=secret="$SECRET"
#   kubectl apply -f statefulset.yaml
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
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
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
          # uvicorn listens once the replica has a copy of the state. There is no liveness probe,
          # because restarting replicas that wait for a quorum does not bring it back.
          readinessProbe:
            tcpSocket:
              port: http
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
