apiVersion: batch/v1
kind: Job
metadata:
  name: train
spec:
  parallelism: 2 # a comment
  template:
    spec:
      restartPolicy: Never
      tolerations: [{key: sku, operator: Exists}]
      containers:
        - name: rank
          image: registry.example/train:1
          resources: {limits: {nvidia.com/gpu: 8}}
