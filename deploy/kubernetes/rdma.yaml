# A benchmark on two nodes with 8 GPUs and InfiniBand. Each pod takes a whole node and runs one rank per
# GPU, so that its ranks can share memory. It needs the NVIDIA and RDMA device plugins, and a token:
#
#   kubectl create secret generic ringo --from-literal=token="$(openssl rand -hex 32)"
#
# On RoCE, the pods also need an IP address on each rail: attach one secondary network per rail with the
# annotation k8s.v1.cni.cncf.io/networks.
apiVersion: v1
kind: Service
metadata: {name: arbench-rdma}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # rendezvous happens before the pods are ready
  selector: {job-name: arbench-rdma}
---
apiVersion: batch/v1
kind: Job
metadata: {name: arbench-rdma}
spec:
  completionMode: Indexed
  completions: 2
  parallelism: 2
  backoffLimit: 0
  template:
    spec:
      subdomain: arbench-rdma
      restartPolicy: Never
      containers:
        - name: ranks
          image: registry.example/arbench-rdma # built from deploy/Dockerfile.rdma with PROGRAM=cmd/arbench
          command:
            - bash
            - -ec
            - |
              trap 'kill "${pids[@]}"; wait' TERM
              for ((i = 0; i < RINGO_LOCAL_WORLD_SIZE; i++)); do
                rank=$((JOB_COMPLETION_INDEX * RINGO_LOCAL_WORLD_SIZE + i))
                RINGO_RANK=$rank RINGO_LOCAL_RANK=$i /program --device cuda -b 1M -e 256M &
                pids+=($!)
              done
              for pid in "${pids[@]}"; do wait "$pid"; done
          securityContext:
            capabilities: {add: [IPC_LOCK]} # lifts the locked memory limit
          resources:
            limits:
              nvidia.com/gpu: 8
              rdma/rdma_shared_device_a: 1 # the name in the RDMA device plugin's configuration
          env:
            - {name: RINGO_WORLD_SIZE, value: "16"}
            - {name: RINGO_LOCAL_WORLD_SIZE, value: "8"}
            - {name: RINGO_STORE, value: "tcp://arbench-rdma-0.arbench-rdma:29000"}
            - {name: RINGO_TRANSPORT, value: "shm,verbs"} # fail instead of falling back to TCP
            - name: RINGO_JOB
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}}
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: ringo, key: token}}
