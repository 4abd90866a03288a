levels:
  - {name: node, latency_us: 5, gb_per_s: 50}
  - {name: rack, latency_us: 30, gb_per_s: 3.125}
  - {name: cluster, latency_us: 40, gb_per_s: 5}
nodes:
  - {name: a, count: 2, gpus: 2, location: rack0, cpus: 32, memory_gb: 256, nics: 2}
  - {name: b, gpus: 2, location: rack1, type: v100, speed: 0.5, links: [[0, 25], [25, 0]]}
changes:
  - {at: 30s, node: a1, gpu: 1}
  - {at: 70s, node: a1, gpu: 1, up: true}
  - {at: 90s, job: "9", cancel: true}
