apiVersion: kubeflow.org/v1
kind: PaddleJob
metadata:
  name: train # a comment
spec:
  paddleReplicaSpecs:
    Worker:
      replicas: 2
      template:
        spec:
          containers:
            - name: paddle
              image: train
              resources: {limits: {nvidia.com/gpu: 8}}
