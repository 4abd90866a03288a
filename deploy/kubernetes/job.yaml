# An indexed Job in which rank 0 serves the rendezvous store. Pods share no home directory, so they need a
# token. Create it, and then apply this file as is or with a request for nearby nodes:
#
#   kubectl create secret generic arbench --from-literal=token="$(openssl rand -hex 32)"
#   ringo hint --job deploy/job.json --manifest deploy/kubernetes/job.yaml --submit
apiVersion: v1
kind: Service
metadata: {name: arbench}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # rendezvous happens before the pods are ready
  selector: {job-name: arbench}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: arbench
spec:
  completionMode: Indexed
  completions: 16
  parallelism: 16
  backoffLimit: 0
  template:
    spec:
      subdomain: arbench
      restartPolicy: Never
      containers:
        - name: rank
          image: registry.example/arbench # built from deploy/Dockerfile with PROGRAM=cmd/arbench
          command: ["/program","-b","1M","-e","256M"]
          resources: {limits: {"nvidia.com/gpu":"1"}}
          env:
            - {name: RINGO_WORLD_SIZE, value: "16"}
            - {name: RINGO_SERVICE, value: arbench}
            - name: RINGO_JOB
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}}
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: arbench, key: token}}
