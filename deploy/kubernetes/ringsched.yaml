# Deploys ringsched as a second scheduler. The API server must run with:
#   --runtime-config=scheduling.k8s.io/v1beta1=true
#   --feature-gates=GenericWorkload=true,TopologyAwareWorkloadScheduling=true
# Replace registry.example with your registry, and create the configuration with:
#   kubectl -n kube-system create configmap ringsched --from-file=deploy/ringsched/config.yaml
apiVersion: v1
kind: ServiceAccount
metadata: {name: ringsched, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ringsched}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:kube-scheduler"}
subjects:
  - {kind: ServiceAccount, name: ringsched, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ringsched-volumes}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:volume-scheduler"}
subjects:
  - {kind: ServiceAccount, name: ringsched, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ringsched-authentication, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: extension-apiserver-authentication-reader}
subjects:
  - {kind: ServiceAccount, name: ringsched, namespace: kube-system}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: ringsched, namespace: kube-system}
spec:
  replicas: 1
  strategy: {type: Recreate} # leader election is disabled, so replicas must not overlap
  selector: {matchLabels: {app: ringsched}}
  template:
    metadata: {labels: {app: ringsched}}
    spec:
      serviceAccountName: ringsched
      priorityClassName: system-cluster-critical
      containers:
        - name: scheduler
          image: registry.example/ringsched
          args:
            - --config=/etc/ringsched/config.yaml
            - --feature-gates=GenericWorkload=true,TopologyAwareWorkloadScheduling=true
          livenessProbe: {httpGet: {path: /livez, port: 10259, scheme: HTTPS}}
          resources: {requests: {cpu: 100m, memory: 200Mi}}
          volumeMounts: [{name: config, mountPath: /etc/ringsched}]
      volumes: [{name: config, configMap: {name: ringsched}}]
