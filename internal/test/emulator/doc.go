// Package emulator runs unmodified programs on an emulated cluster of hosts with GPUs and RDMA NICs. It
// checks results and counts bytes and driver calls. It says nothing about speed.
//
// A cluster is data: a list of [Host] values, usually a shape with some faults.
//
//	healthy := emulator.DGXH100(8)
//	c := emulator.New(t, healthy, healthy.With(emulator.PortDown(1)))
//	job := c.Start(t, nil, emulator.Command("arbench"), "--device", "cuda")
//	harness.RequireSuccess(t, job.Ranks...)
//	t.Log(c.Counters(t, 0).NIC.Writes)
//
// Each host has these parts:
//
//   - The namespaces of package testhosts, with an Ethernet for the store and for TCP.
//   - A sysfs tree with its PCI devices, RDMA ports and NUMA nodes (sysfs_linux.go).
//   - A libibverbs.so.1 that moves data between processes (libibverbs/fabric.h).
//   - The fake CUDA driver (cuda/fakedriver/driver.cpp).
//
// No part of Ringo itself is replaced. With a fake RDMA transport, the tests would skip the discovery of
// devices, the assignment of ports and the transport's own protocol. A fake provider for the real libibverbs
// would depend on that library's private ABI.
//
// The fakes are strict where hardware is allowed to be. GPU work does not start before something waits for it.
// A NIC's writes to GPU memory stay invisible until a flush, as far as [Host.Ordering] requires one. A request
// fails unless its keys, bounds and addresses are right; libibverbs/fabric.h lists the rules.
//
// They do not model time, packet loss, the pinning of pages by a NIC, or faults that begin during a transfer. The
// tests on Soft-RoCE (verbs/guest) cover those, and check the transport against the real libibverbs.
//
// Tests need root, and RINGO_TEST_EMULATOR must name the directory that build.sh fills. .ci/env sets it,
// and ".ci/run cluster" runs the tests in internal/test/e2e/cluster.
package emulator
