# A job with a standalone store, in which any rank can fail and be replaced. Create the token first:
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
apiVersion: batch/v1
kind: Job
metadata: {name: train}
spec:
  completionMode: Indexed
  # Four ranks and a spare. Every index must end with status 0, so a failed pod is replaced even if the
  # spare has taken its place. The new pod becomes a spare, or exits at once if the job has finished.
  # Do not add a successPolicy: it would count the spares, and could end a rank that is saving the result.
  completions: 5
  parallelism: 5
  backoffLimitPerIndex: 3 # replacements per index
  maxFailedIndexes: 1 # give up once more indexes have used up their replacements than there are spares
  podReplacementPolicy: Failed # start a replacement only after its predecessor has exited
  podFailurePolicy:
    rules:
      - action: Ignore # preemption and node maintenance do not use up replacements
        onPodConditions: [{type: DisruptionTarget}]
  template:
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 300 # time to finish a step and write a checkpoint after SIGTERM
      containers:
        - name: rank
          image: registry.example/train
          env:
            - {name: RINGO_WORLD_SIZE, value: "5"} # includes the spares
            - {name: RINGO_SPARES, value: "1"}
            - {name: RINGO_STORE, value: "ringo://ringo-store:29000"}
            - name: RINGO_JOB
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}}
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: ringo, key: token}}
