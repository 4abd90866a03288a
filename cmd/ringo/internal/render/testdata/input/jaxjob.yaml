apiVersion: kubeflow.org/v1
kind: JAXJob
metadata:
  name: train # a comment
spec:
  jaxReplicaSpecs:
    Worker:
      replicas: 2
      template:
        spec:
          containers:
            - name: jax
              image: train
              resources: {limits: {nvidia.com/gpu: 8}}
