# 8 racks of 16 nodes, each with 8 GPUs, NVLink and eight 400 Gbit/s NICs. Uplinks are oversubscribed 4:1.
levels:
  - {name: node, latency_us: 2, gb_per_s: 300}
  - {name: rack, latency_us: 4, gb_per_s: 50}
  - {name: cluster, latency_us: 6, gb_per_s: 1600}
nodes:
  - {name: a, count: 16, gpus: 8, nics: 8, location: rack0}
  - {name: b, count: 16, gpus: 8, nics: 8, location: rack1}
  - {name: c, count: 16, gpus: 8, nics: 8, location: rack2}
  - {name: d, count: 16, gpus: 8, nics: 8, location: rack3}
  - {name: e, count: 16, gpus: 8, nics: 8, location: rack4}
  - {name: f, count: 16, gpus: 8, nics: 8, location: rack5}
  - {name: g, count: 16, gpus: 8, nics: 8, location: rack6}
  - {name: h, count: 16, gpus: 8, nics: 8, location: rack7}
