// Package cudatest makes the CUDA calls of an application, for tests of how Ringo gets along with one. It works with
// NVIDIA's driver and with the fake one.
package cudatest
