apiVersion: v1
kind: ConfigMap
metadata: {name: settings, creationTimestamp: }
data:
  folded: >
    first
      indented

    last
  padded: |

    text
  answer: "no"
---
apiVersion: jobset.x-k8s.io/v1alpha2
kind: JobSet
metadata:
  name: train # a comment
spec:
  replicatedJobs:
    - name: monitor
      template:
        spec:
          template:
            spec:
              containers:
                - name: monitor
                  image: monitor
                  env: &env [{name: A, value: "1"}]
    - name: workers
      replicas: 2
      template:
        spec:
          parallelism: 2
          template:
            metadata:
            spec:
              volumes: [{name: settings, configMap: {name: settings, defaultMode: 0644}}]
              affinity:
                nodeAffinity:
                  preferredDuringSchedulingIgnoredDuringExecution:
                    - {weight: 1, preference: {matchExpressions: [{key: spot, operator: Exists}]}}
              containers:
                - {name: sidecar, image: sidecar, env: *env}
                - {name: rank, image: train, env: *env, resources: {limits: {nvidia.com/gpu: 4}}}
