# 4 racks of 8 nodes, each with 8 GPUs, NVLink and one 200 Gbit/s NIC. Uplinks are oversubscribed 8:1.
levels:
  - {name: node, latency_us: 5, gb_per_s: 300}
  - {name: rack, latency_us: 30, gb_per_s: 25}
  - {name: cluster, latency_us: 40, gb_per_s: 25}
nodes:
  - {name: a, count: 8, gpus: 8, location: rack0}
  - {name: b, count: 8, gpus: 8, location: rack1}
  - {name: c, count: 8, gpus: 8, location: rack2}
  - {name: d, count: 8, gpus: 8, location: rack3}
