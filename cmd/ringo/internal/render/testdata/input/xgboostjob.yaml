apiVersion: kubeflow.org/v1
kind: XGBoostJob
metadata:
  name: train # a comment
spec:
  xgbReplicaSpecs:
    Worker:
      replicas: 2
      template:
        spec:
          containers:
            - name: xgboost
              image: train
              resources: {limits: {nvidia.com/gpu: 8}}
