apiVersion: leaderworkerset.x-k8s.io/v1
kind: LeaderWorkerSet
metadata:
  name: train # a comment
spec:
  replicas: 2
  leaderWorkerTemplate:
    size: 4
    leaderTemplate:
      spec:
        containers:
          - name: leader
            image: train
            resources: {limits: {nvidia.com/gpu: 4}}
    workerTemplate:
      spec:
        containers:
          - name: worker
            image: train
            resources: {limits: {nvidia.com/gpu: 4}}
