apiVersion: ray.io/v1
kind: RayService
metadata:
  name: train # a comment
spec:
  rayClusterConfig:
    headGroupSpec:
      rayStartParams: {}
      template:
        spec:
          containers:
            - name: head
              image: train
    workerGroupSpecs:
      - groupName: gpu
        replicas: 2
        numOfHosts: 2
        minReplicas: 2
        maxReplicas: 2
        template:
          spec:
            containers:
              - name: worker
                image: train
                resources: {limits: {nvidia.com/gpu: 4}}
