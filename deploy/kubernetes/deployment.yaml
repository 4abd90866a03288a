# Identical workers that get their ranks when they join. docs/guides/launching.md#workers-without-ranks
# explains it. The store is the same as in train.yaml, and jobs can share it. Create the token first:
#
#   kubectl create secret generic ringo --from-literal=token="$(openssl rand -hex 32)"
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: ringo-store} # lets running jobs outlive the store's pod
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 1Gi}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ringo-store}
spec:
  replicas: 1 # the store is not replicated; use etcd for that
  strategy: {type: Recreate}
  selector: {matchLabels: {app: ringo-store}}
  template:
    metadata: {labels: {app: ringo-store}}
    spec:
      volumes:
        - {name: state, persistentVolumeClaim: {claimName: ringo-store}}
      containers:
        - name: store
          image: registry.example/ringo # built from deploy/Dockerfile
          args: [store, --listen, ":29000", --state-dir, /state]
          volumeMounts: [{name: state, mountPath: /state}]
          env:
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: ringo, key: token}}
---
apiVersion: v1
kind: Service
metadata: {name: ringo-store}
spec:
  clusterIP: None
  selector: {app: ringo-store}
  ports: [{port: 29000}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: workers}
spec:
  replicas: 8
  # An update replaces one worker at a time. minReadySeconds must be long enough for a new worker to be
  # admitted and to receive the job's state.
  strategy: {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}
  minReadySeconds: 60
  selector: {matchLabels: {app: workers}}
  template:
    metadata: {labels: {app: workers}}
    spec:
      terminationGracePeriodSeconds: 300 # time to finish a step and write a checkpoint after SIGTERM
      containers:
        - name: worker
          image: registry.example/train
          env:
            - {name: RINGO_RANK, value: auto}
            - {name: RINGO_WORLD_SIZE, value: "8"} # further pods wait until a rank is free
            - {name: RINGO_MIN_SIZE, value: "4"} # without it, the job starts only with all eight
            - {name: RINGO_STORE, value: "ringo://ringo-store:29000"}
            - {name: RINGO_JOB, value: workers}
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: ringo, key: token}}
