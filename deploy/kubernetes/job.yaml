# Example output of: arbench hint --job deploy/job.json --topology FILE --for kubernetes
# Attempt 1 of 2: all ranks in one rack. If it is not scheduled after 2h14m43s, delete it and try the next (arbench hint --attempt 2, or --submit).
# In one rack, an AllReduce of 256 MB among 16 ranks takes 385ms; this placement is worth waiting up to 2h14m43s.
# In one cluster, an AllReduce of 256 MB among 16 ranks takes 769ms, and a step takes 1.56 times as long as in one rack.
# Unsupported: Rank order. Ringo still orders its rings by topology.
apiVersion: v1
kind: Service
metadata: {name: 'arbench'}
spec:
  clusterIP: None
  publishNotReadyAddresses: true # rendezvous happens before the pods are ready
  selector: {job-name: 'arbench'}
---
apiVersion: scheduling.k8s.io/v1beta1
kind: PodGroup
metadata:
  name: 'arbench'
  annotations:
    ringo-ccl.github.io/hint: '{"version":1,"name":"arbench","ranks":16,"min":16,"bytes":256000000,"levels":[{"name":"node","label":"kubernetes.io/hostname","latency_us":5,"gb_per_s":10,"capacity":8,"allreduce_s":0.04815,"slowdown":1},{"name":"rack","label":"network.topology.nvidia.com/leaf","latency_us":20,"gb_per_s":1.25,"capacity":16,"allreduce_s":0.3846,"slowdown":1,"wait_s":8083},{"name":"cluster","latency_us":30,"gb_per_s":0.625,"capacity":32,"allreduce_s":0.7689,"slowdown":1.561}]}'
spec:
  schedulingPolicy: {gang: {minCount: 16}}
  schedulingConstraints: {topology: [{key: network.topology.nvidia.com/leaf}]}
  disruptionMode: {all: {}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: 'arbench'
spec:
  completionMode: Indexed
  completions: 16
  parallelism: 16
  backoffLimit: 0
  template:
    spec:
      subdomain: 'arbench'
      restartPolicy: Never
      schedulingGroup: {podGroupName: 'arbench'}
      containers:
        - name: rank
          image: 'registry.example/arbench'
          command: ["/program","-b","1M","-e","256M"]
          resources: {limits: {"nvidia.com/gpu":"1"}}
          env:
            - {name: RINGO_WORLD_SIZE, value: "16"}
            - {name: RINGO_SERVICE, value: 'arbench'}
            - name: RINGO_JOB
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/controller-uid']"}}
            - name: RINGO_TOKEN
              valueFrom: {secretKeyRef: {name: 'arbench', key: token, optional: true}}
            - {name: RINGO_HINT, value: '{"version":1,"name":"arbench","ranks":16,"min":16,"bytes":256000000,"levels":[{"name":"node","label":"kubernetes.io/hostname","latency_us":5,"gb_per_s":10,"capacity":8,"allreduce_s":0.04815,"slowdown":1},{"name":"rack","label":"network.topology.nvidia.com/leaf","latency_us":20,"gb_per_s":1.25,"capacity":16,"allreduce_s":0.3846,"slowdown":1,"wait_s":8083},{"name":"cluster","latency_us":30,"gb_per_s":0.625,"capacity":32,"allreduce_s":0.7689,"slowdown":1.561}]}'}
            - name: RINGO_NODE # for reading topology labels; requires deploy/kubernetes/nodes.yaml
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: REGION
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/region']"}}
            - name: ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - {name: RINGO_PLACE, value: "region=$(REGION)/zone=$(ZONE)/node=$(RINGO_NODE)"}
