# 4 racks of 8 nodes with 4 GPUs each. Node NICs run at 10 Gbit/s and rack uplinks at 20 Gbit/s.
levels:
  - {name: node, latency_us: 5, gb_per_s: 50}
  - {name: rack, latency_us: 30, gb_per_s: 1.25}
  - {name: cluster, latency_us: 40, gb_per_s: 2.5}
nodes:
  - {name: a, count: 8, gpus: 4, location: rack0}
  - {name: b, count: 8, gpus: 4, location: rack1}
  - {name: c, count: 8, gpus: 4, location: rack2}
  - {name: d, count: 8, gpus: 4, location: rack3}
