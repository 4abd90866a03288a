package allreduce

import (
	"context"
	"fmt"

	"github.com/ringo-ccl/ringo/internal/net/wire"
	"github.com/ringo-ccl/ringo/internal/sys/gobvalue"
	"github.com/ringo-ccl/ringo/mem"
	"github.com/ringo-ccl/ringo/reduce"
)

// Exchange sends parts[r] to rank r, and returns the parts that the ranks have sent to this one, indexed by rank. It is
// an [AllToAllV] in which only the senders know the lengths. parts has one slice for each rank, which may be empty or
// nil, and may overlap the others. T must be the same on all ranks.
//
// Elements without pointers are copied as they lie in memory, including their unexported fields. It is fastest if the
// parts are consecutive slices of one array, such as x[:i], x[i:j] and x[j:]. All other elements, such as strings, are
// copied with [encoding/gob] as described for [BroadcastValue].
//
// Exchange does not modify parts. The results, including the part that this rank sends to itself, are copies that
// belong to the caller. They may share one allocation, but appending to one does not overwrite another. To receive into
// memory that you reuse, call AllToAllV.
//
// If any rank passes the wrong number of parts or a part of more than [MaxValueSize] bytes, or cannot encode or decode
// a part, all ranks get an [ErrInvalid] that names that rank, and the group remains usable. If the ranks differ in T,
// the group is aborted with [ErrMismatch].
//
// Exchange runs two collectives, or three with gob, so no other goroutine may issue operations on g meanwhile. If ctx
// ends during the call, the group is aborted on all ranks. Do not pass the context of a client's request; see
// [AllReduce].
func Exchange[T any](ctx context.Context, g *Group, parts [][]T) ([][]T, error) {
	c := newValueCall[T](g, wire.Exchange, 0)

	var problem error
	if len(parts) != g.size {
		problem = fmt.Errorf("got %d parts, want %d (one per rank)", len(parts), g.size)
	}
	if reduce.TypeOf[T]() != 0 {
		c.typ = c.typ.Layout
		return exchangeMemory(ctx, c, parts, problem)
	}

	var encoded [][]byte
	if problem == nil {
		encoded, problem = encodeParts(parts)
	}
	encoded, err := exchangeMemory(ctx, c, encoded, problem)
	if err != nil {
		return nil, err
	}
	return decodeTogether(ctx, c, encoded, decodePart[T])
}

// encodeParts returns the encoding of each part. That of an empty part is empty, which keeps a sparse exchange cheap.
func encodeParts[T any](parts [][]T) ([][]byte, error) {
	encoded := make([][]byte, len(parts))
	for i, part := range parts {
		if len(part) == 0 {
			continue
		}

		data, err := gobvalue.Append(nil, part)
		if err != nil {
			return nil, fmt.Errorf("part %d: %w", i, err)
		}
		encoded[i] = data
	}
	return encoded, nil
}

// decodePart decodes one result of encodeParts.
func decodePart[T any](data []byte) ([]T, error) {
	if len(data) == 0 {
		return nil, nil
	}
	return gobvalue.Decode[[]T](data)
}

// exchangeMemory implements Exchange for elements without pointers. It ignores parts if this rank has a problem.
func exchangeMemory[T any](ctx context.Context, c valueCall, parts [][]T, problem error) ([][]T, error) {
	size, self := c.g.size, c.g.rank
	counts := make([]int, 2*size)
	sendCounts, recvCounts := counts[:size], counts[size:]

	total, err := announceParts(ctx, c, parts, problem, recvCounts)
	if err != nil {
		return nil, err
	}
	dst := make([]T, total)

	for rank, part := range parts {
		sendCounts[rank] = len(part)
	}

	// Packing would copy this rank's own part twice. With two ranks, nothing is left to pack without it.
	var own []T
	if _, isContiguous := joinParts(parts, sendCounts); !isContiguous {
		dst, own = setOwnPartAside(dst, parts[self])
		sendCounts[self] = 0
		recvCounts[self] = 0
	}

	src, isJoined := joinParts(parts, sendCounts)
	if !isJoined {
		buffer := packBuffers.Get().(*packBuffer)
		defer packBuffers.Put(buffer)
		src = packParts(buffer, parts, sendCounts)
	}

	if err := c.g.doAs(ctx, c.caller, AllToAllVRequest(dst, src, sendCounts, recvCounts)); err != nil {
		return nil, err
	}

	results := splitBlocks(dst, recvCounts)
	if own != nil {
		results[self] = own
	}
	return results, nil
}

// setOwnPartAside copies the part that this rank sends to itself to the end of dst. It returns the rest of dst, for
// the parts of the other ranks, and the copy.
func setOwnPartAside[T any](dst, part []T) (rest, own []T) {
	others := len(dst) - len(part)
	mem.Copy(dst[others:], part)
	return dst[:others], dst[others:]
}

// announceParts tells each rank the length of its part, or tells all ranks that this one has a problem. It stores in
// counts how many elements each rank has for this one, and returns their sum.
func announceParts[T any](ctx context.Context, c valueCall, parts [][]T, problem error, counts []int) (total int, err error) {
	if problem == nil {
		problem = checkPartSizes(parts)
	}

	both := make([]announcement, 2*len(counts))
	sent, received := both[:len(counts)], both[len(counts):]
	for rank := range sent {
		length := 0
		if problem == nil {
			length = mem.Of(parts[rank]).Len()
		}
		sent[rank] = c.announcement(length, problem)
	}

	if err := c.g.doAs(ctx, c.caller, AllToAllRequest(received, sent)); err != nil {
		return 0, err
	}
	if err := c.judge(ctx, received, problem); err != nil {
		return 0, err
	}

	// The limit refers to bytes, so counts holds bytes until it has been checked.
	for rank := range counts {
		counts[rank] = int(received[rank].Length)
	}
	if _, err := c.checkLengths(counts); err != nil {
		return 0, err
	}

	elemSize := reduce.TypeOf[T]().Size()
	for rank := range counts {
		counts[rank] /= elemSize
		total += counts[rank]
	}
	return total, nil
}

// checkPartSizes returns this rank's problem if one of its parts is too long.
func checkPartSizes[T any](parts [][]T) error {
	for i, part := range parts {
		if length := mem.Of(part).Len(); length > MaxValueSize {
			return fmt.Errorf("part %d has %d bytes, want at most %d (MaxValueSize); use AllToAllV", i, length, MaxValueSize)
		}
	}
	return nil
}
