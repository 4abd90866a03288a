apiVersion: kubeflow.org/v1
kind: TFJob
metadata:
  name: train # a comment
spec:
  tfReplicaSpecs:
    Worker:
      replicas: 2
      template:
        spec:
          containers:
            - name: tensorflow
              image: train
              resources: {limits: {nvidia.com/gpu: 8}}
