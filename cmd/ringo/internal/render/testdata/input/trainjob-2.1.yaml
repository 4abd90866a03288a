apiVersion: trainer.kubeflow.org/v1alpha1
kind: TrainJob
metadata:
  name: train # a comment
spec:
  runtimeRef: {name: torch-distributed}
  trainer:
    numNodes: 2
    resourcesPerNode: {limits: {nvidia.com/gpu: 8}}
  podTemplateOverrides:
    - targetJobs: [{name: node}]
      spec: {tolerations: [{operator: Exists}]}
