apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: train
spec:
  replicas: 2 # a comment
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: train}
  template:
    metadata:
      labels: {app: train}
    spec:
      containers:
        - {name: rank, image: train, resources: {limits: {nvidia.com/gpu: 8}}}
