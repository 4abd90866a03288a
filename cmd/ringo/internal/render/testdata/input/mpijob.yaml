apiVersion: kubeflow.org/v2beta1
kind: MPIJob
metadata:
  name: train # a comment
spec:
  slotsPerWorker: 8
  mpiReplicaSpecs:
    Launcher:
      replicas: 1
      template:
        spec:
          containers:
            - name: launcher
              image: train
    Worker:
      replicas: 2
      template:
        spec:
          containers:
            - name: worker
              image: train
              resources: {limits: {nvidia.com/gpu: 8}}
