package topo

import (
	"fmt"
	"math"
	"strconv"
)

// A partitionKey is an entry of a port's table of InfiniBand partitions.
type partitionKey uint16

// fullMember is the flag of a port that may talk to all members of the partition. Without it, the port is a
// limited member, and may talk only to the full members. The other bits identify the partition.
const fullMember partitionKey = 0x8000

func (k partitionKey) isEmpty() bool { return k&^fullMember == 0 }

// selectPartition sets PKeyIndex to index or, if that is nil, to the default for the port in dir.
func (p *Port) selectPartition(dir string, index *uint16) error {
	if index != nil {
		p.PKeyIndex = *index
	} else {
		p.PKeyIndex = firstFullMembership(dir)
	}

	key, exists := readPartitionKey(dir, p.PKeyIndex)
	hasNoTable := !exists && p.PKeyIndex == 0 // index 0 works for such a port
	if key.isEmpty() && !hasNoTable {
		return fmt.Errorf("no partition key at index %d; set RINGO_IB_PKEY to an index in %s/pkeys", p.PKeyIndex, dir)
	}
	return nil
}

// firstFullMembership returns the index of the first partition of which the port in dir is a full member. If
// there is none, it returns 0, because the peers may still be full members of that partition.
//
// UCX makes the same choice. A shared fabric may make every host a limited member of the default partition,
// in which no two hosts can then talk.
func firstFullMembership(dir string) uint16 {
	for index := range uint16(math.MaxUint16) {
		key, exists := readPartitionKey(dir, index)
		if !exists {
			break
		}
		if !key.isEmpty() && key&fullMember != 0 {
			return index
		}
	}
	return 0
}

// readPartitionKey returns an entry of the table of the port in dir. An entry that does not exist is empty.
func readPartitionKey(dir string, index uint16) (key partitionKey, exists bool) {
	n, err := strconv.ParseUint(readAttr(dir, fmt.Sprint("pkeys/", index)), 0, 16)
	if err != nil {
		return 0, false
	}
	return partitionKey(n), true
}
