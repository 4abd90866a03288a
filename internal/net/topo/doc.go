// Package topo describes the RDMA ports and GPUs of a host, and decides which port a rank and each of
// its connections use. Package verbs acts on these decisions, and the commands report them.
//
// A host may have ports on several networks, such as one for storage. The compute fabric is the network that
// connects the GPUs of different hosts, and each of the host's ports on it is called a rail. A tier says how
// close a port is to a GPU or rank: below the same PCI switch, on the same CPU socket, or only on the same
// host.
//
// Ports are found in discover.go, narrowed to the compute fabric in fabric.go, given to ranks in assign.go,
// and selected for a connection in route.go.
package topo
