apiVersion: trainer.kubeflow.org/v1alpha1
kind: TrainJob
metadata:
  name: train # a comment
spec:
  runtimeRef: {name: torch-distributed}
  trainer:
    numNodes: 2
    resourcesPerNode: {limits: {nvidia.com/gpu: 8}}
  runtimePatches:
    - manager: example.com/user
      trainingRuntimeSpec:
        template:
          spec:
            replicatedJobs:
              - name: node
                template: {spec: {template: {spec: {tolerations: [{operator: Exists}]}}}}
