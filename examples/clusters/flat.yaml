# 32 nodes with 4 GPUs each on one switch.
gbit_per_s: 10
nodes:
  - {name: n, count: 32, gpus: 4}
