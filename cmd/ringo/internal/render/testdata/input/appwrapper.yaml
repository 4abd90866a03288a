apiVersion: workload.codeflare.dev/v1beta2
kind: AppWrapper
metadata:
  name: train
spec:
  components:
    - template:
        apiVersion: v1
        kind: ConfigMap
        metadata: {name: settings}
    - template:
        apiVersion: batch/v1
        kind: Job
        metadata: {name: inner}
        spec:
          parallelism: 2 # a comment
          template:
            spec:
              restartPolicy: Never
              containers:
                - {name: rank, image: train, resources: {limits: {nvidia.com/gpu: 8}}}
