apiVersion: kubeflow.org/v1
kind: PyTorchJob
metadata:
  name: train
spec:
  nprocPerNode: "4"
  pytorchReplicaSpecs:
    Master: &master
      replicas: 1
      template:
        spec:
          # a comment
          containers:
            - name: pytorch
              image: train
              resources: {limits: {nvidia.com/gpu: 4}}
    Worker:
      <<: *master
      replicas: 3
