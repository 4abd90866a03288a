// Package ibv is a minimal binding for libibverbs. The library is loaded at run time, so programs
// build without its headers and start without it. [Load] must succeed before any other call.
//
// The types follow libibverbs: [Device], protection domain ([PD]), memory region ([MR]), completion
// queue ([CQ]), completion channel ([CompChannel]) and queue pair ([QP]). Close them in reverse
// order of creation. Posting and polling are batched because a cgo call costs about 50 ns.
//
// Addresses are passed as integers. The caller must keep registered memory alive and at a fixed
// address until its MR is closed.
package ibv
