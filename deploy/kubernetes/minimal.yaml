# Four ranks without GPUs or recovery. docs/guides/launching.md#kubernetes explains it.
apiVersion: v1
kind: Service
metadata: {name: myjob}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {job-name: myjob}
---
apiVersion: batch/v1
kind: Job
metadata: {name: myjob}
spec:
  completionMode: Indexed
  completions: 4
  parallelism: 4
  backoffLimit: 0
  template:
    spec:
      subdomain: myjob
      restartPolicy: Never
      terminationGracePeriodSeconds: 300 # time to finish a step and write a checkpoint after SIGTERM
      containers:
        - name: rank
          image: registry.example/train
          env:
            - {name: RINGO_WORLD_SIZE, value: "4"}
            - {name: RINGO_SERVICE, value: myjob}
            - name: RINGO_JOB
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}}
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: ringo, key: token}}
