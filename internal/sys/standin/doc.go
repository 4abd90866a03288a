// Package standin gives signs of life for this process while the Go runtime cannot run goroutines.
//
// Suppose that one goroutine waits in a page fault on a stalled disk, or spends a minute in one call of an assembly
// function. The runtime cannot preempt it. The next garbage collection stops all other goroutines, and then waits for
// that one. With GOMAXPROCS=1, it does not even take a collection. The process is healthy, but to its peers it looks
// like one that has been stopped by SIGSTOP.
//
// The runtime does not stop a goroutine that is in a system call. The stand-in is a goroutine that declares a system
// call once and never ends it, and meanwhile makes only raw system calls. It sleeps on a timer of the kernel, which
// an ordinary Go timer keeps postponing. When the Go timer no longer runs, the stand-in wakes up, and sends [Sign] on
// the sockets that it covers. SIGSTOP stops the stand-in together with the rest of the process.
//
// A process has at most one stand-in, which exists while any socket is covered. It costs a thread and two file
// descriptors. On systems other than Linux, this package does nothing.
package standin

// Sign is the byte that the stand-in sends. On a connection, it may appear anywhere in the stream. On a listening
// socket, the stand-in accepts each waiting connection, sends Sign and closes it, so the peer has to dial again.
const Sign = 0xff
