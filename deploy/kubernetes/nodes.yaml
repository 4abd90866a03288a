# Allows the pods of a namespace to read Node objects, so that ranks can determine their location
# from node labels (see RINGO_NODE). Replace "default" with your namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: ringo-nodes}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ringo-nodes-default}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: ringo-nodes}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:serviceaccounts:default"}
