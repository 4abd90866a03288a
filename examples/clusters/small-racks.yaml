# 8 racks of 4 nodes, each with 8 GPUs, NVLink and one 200 Gbit/s NIC. Uplinks are oversubscribed 8:1.
levels:
  - {name: node, latency_us: 5, gb_per_s: 300}
  - {name: rack, latency_us: 30, gb_per_s: 25}
  - {name: cluster, latency_us: 40, gb_per_s: 12.5}
nodes:
  - {name: a, count: 4, gpus: 8, location: rack0}
  - {name: b, count: 4, gpus: 8, location: rack1}
  - {name: c, count: 4, gpus: 8, location: rack2}
  - {name: d, count: 4, gpus: 8, location: rack3}
  - {name: e, count: 4, gpus: 8, location: rack4}
  - {name: f, count: 4, gpus: 8, location: rack5}
  - {name: g, count: 4, gpus: 8, location: rack6}
  - {name: h, count: 4, gpus: 8, location: rack7}
