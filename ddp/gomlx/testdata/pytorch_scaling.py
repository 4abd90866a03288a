"""Prints the milliseconds per step of a workload of BenchmarkScaling. Usage: WORKLOAD STEPS"""

import os
import sys
import time

import torch
from torch import distributed, nn

CLASSES = 10


def mlp():
    layers = [nn.Linear(512, 1024), nn.ReLU(), nn.Linear(1024, 1024), nn.ReLU(), nn.Linear(1024, CLASSES)]
    return nn.Sequential(*layers), (1024, 512)


def cnn():
    def block(inputs, outputs):
        return [nn.Conv2d(inputs, outputs, 3, padding="same"), nn.ReLU(), nn.MaxPool2d(2)]

    head = [nn.Flatten(), nn.Linear(7 * 7 * 64, 128), nn.ReLU(), nn.Linear(128, CLASSES)]
    return nn.Sequential(*block(1, 32), *block(32, 64), *head), (128, 1, 28, 28)


torch.set_num_threads(1)
model, shape = {"mlp": mlp, "cnn": cnn}[sys.argv[1]]()
steps = int(sys.argv[2])
rank = int(os.environ["RINGO_RANK"])
size = int(os.environ["RINGO_WORLD_SIZE"])

if size > 1:
    distributed.init_process_group("gloo", init_method=os.environ["RINGO_STORE"] + "/torch", rank=rank, world_size=size)
    model = nn.parallel.DistributedDataParallel(model, gradient_as_bucket_view=True)

optimizer = torch.optim.Adam(model.parameters(), lr=0.001, eps=0.1, fused=True)
inputs = torch.randn(shape).chunk(size)[rank]
labels = torch.randint(CLASSES, shape[:1]).chunk(size)[rank]


def measure(n):
    start = time.perf_counter()
    for _ in range(n):
        optimizer.zero_grad()
        loss = nn.functional.cross_entropy(model(inputs.clone()), labels)
        loss.backward()
        optimizer.step()
        loss.item()
    return (time.perf_counter() - start) / n


measure(5)
print(1000 * measure(steps))
if size > 1:
    distributed.destroy_process_group()
