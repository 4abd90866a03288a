package gpu

import (
	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/reduce"
)

// AllReduceRequest is [allreduce.AllReduceRequest] for arrays.
func AllReduceRequest[T any](dst, src Array[T], op reduce.Op) allreduce.Request {
	return withBuffers(allreduce.AllReduceRequest[T](nil, nil, op), dst, src)
}

// ReduceRequest is [allreduce.ReduceRequest] for arrays.
func ReduceRequest[T any](dst, src Array[T], op reduce.Op, root int) allreduce.Request {
	return withBuffers(allreduce.ReduceRequest[T](nil, nil, op, root), dst, src)
}

// ReduceScatterRequest is [allreduce.ReduceScatterRequest] for arrays.
func ReduceScatterRequest[T any](dst, src Array[T], op reduce.Op) allreduce.Request {
	return withBuffers(allreduce.ReduceScatterRequest[T](nil, nil, op), dst, src)
}

// ScanRequest is [allreduce.ScanRequest] for arrays.
func ScanRequest[T any](dst, src Array[T], op reduce.Op) allreduce.Request {
	return withBuffers(allreduce.ScanRequest[T](nil, nil, op), dst, src)
}

// AllGatherRequest is [allreduce.AllGatherRequest] for arrays.
func AllGatherRequest[T any](dst, src Array[T]) allreduce.Request {
	return withBuffers(allreduce.AllGatherRequest[T](nil, nil), dst, src)
}

// GatherRequest is [allreduce.GatherRequest] for arrays.
func GatherRequest[T any](dst, src Array[T], root int) allreduce.Request {
	return withBuffers(allreduce.GatherRequest[T](nil, nil, root), dst, src)
}

// ScatterRequest is [allreduce.ScatterRequest] for arrays.
func ScatterRequest[T any](dst, src Array[T], root int) allreduce.Request {
	return withBuffers(allreduce.ScatterRequest[T](nil, nil, root), dst, src)
}

// AllToAllRequest is [allreduce.AllToAllRequest] for arrays.
func AllToAllRequest[T any](dst, src Array[T]) allreduce.Request {
	return withBuffers(allreduce.AllToAllRequest[T](nil, nil), dst, src)
}

// BroadcastRequest is [allreduce.BroadcastRequest] for arrays.
func BroadcastRequest[T any](dst, src Array[T], root int) allreduce.Request {
	return withBuffers(allreduce.BroadcastRequest[T](nil, nil, root), dst, src)
}

// SendRequest is [allreduce.SendRequest] for an array.
func SendRequest[T any](src Array[T], peer int) allreduce.Request {
	return withBuffers(allreduce.SendRequest[T](nil, peer), Array[T]{}, src)
}

// RecvRequest is [allreduce.RecvRequest] for an array.
func RecvRequest[T any](dst Array[T], peer int) allreduce.Request {
	return withBuffers(allreduce.RecvRequest[T](nil, peer), dst, Array[T]{})
}

func withBuffers[T any](r allreduce.Request, dst, src Array[T]) allreduce.Request {
	r.Dst = dst.Memory()
	r.Src = src.Memory()
	return r
}
