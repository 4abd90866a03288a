package archtest

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"go/scanner"
	"go/token"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/net/wire"
)

var (
	update         = flag.Bool("update", false, "rewrite the API lists, and record the protocol's files under a new wire.Version")
	compatibleWire = flag.Bool("compatible", false, "record the protocol's files under the same wire.Version")
)

// protocolFiles define what ranks send each other or share in memory. The store's protocol and the
// schedules have their own versions.
var protocolFiles = []string{
	"allreduce/internal/bootstrap/member.go",
	"allreduce/internal/p2p/packet.go",
	"allreduce/internal/p2p/credit.go",
	"allreduce/internal/p2p/ending.go",
	"allreduce/internal/p2p/incoming.go",
	"allreduce/internal/p2p/outgoing.go",
	"allreduce/internal/p2p/receive.go",
	"allreduce/internal/p2p/send.go",
	"allreduce/internal/p2p/transfer.go",
	"cuda/peer.go",
	"internal/control/membership/channel.go",
	"internal/control/membership/query.go",
	"internal/control/membership/record.go",
	"internal/net/wire/fingerprint.go",
	"internal/net/wire/frame.go",
	"internal/net/wire/hello.go",
	"internal/net/wire/notice.go",
	"internal/sys/shmqueue/queue.go",
	"pipeline/internal/intranode/blocks.go",
	"pipeline/internal/intranode/devices.go",
	"pipeline/internal/intranode/flow.go",
	"pipeline/internal/intranode/queues.go",
	"pipeline/internal/intranode/segment.go",
	"pipeline/internal/steps/call.go",
	"pipeline/internal/steps/network.go",
	"pipeline/inflight.go",
	"pipeline/pacing.go",
	"pipeline/partition.go",
	"transport/shm/arena_linux.go",
	"transport/shm/setupmsg_linux.go",
	"verbs/message.go",
}

// TestWireVersion makes the author of a change to the protocol's code decide whether it is compatible.
// It compares code and not encodings, because the meaning or order of messages can change alone.
func TestWireVersion(t *testing.T) {
	const golden = "testdata/wire.txt"
	text, err := os.ReadFile(golden)
	require.NoError(t, err)
	recorded := string(text)

	current := fmt.Sprintln("version", wire.Version)
	sameVersion := strings.HasPrefix(recorded, current)
	var changed []string
	for _, file := range protocolFiles {
		line := fmt.Sprintln(hashOfCode(t, filepath.Join("../../..", file)), file)
		current += line
		if !strings.Contains(recorded, line) {
			changed = append(changed, file)
		}
	}

	const command = "go test ./internal/test/archtest -run TestWireVersion"
	switch {
	case current == recorded:
	case *compatibleWire, *update && !sameVersion:
		require.NoError(t, os.WriteFile(golden, []byte(current), 0o644))
	case sameVersion:
		t.Errorf("%v changed, but wire.Version is still %d. Increment it and run %q. "+
			"If ranks with and without the change can form a group, run %q instead.",
			changed, wire.Version, command+" -update", command+" -compatible")
	default:
		t.Errorf("wire.Version has changed; update docs/internals/wire.md and run %q", command+" -update")
	}
}

// hashOfCode returns a hash of a Go file without its comments and formatting.
func hashOfCode(t *testing.T, path string) string {
	source, err := os.ReadFile(path)
	require.NoError(t, err, "update protocolFiles")

	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile(path, -1, len(source)), source, nil, 0)
	hash := sha256.New()
	for {
		_, kind, literal := s.Scan()
		if kind == token.EOF {
			return fmt.Sprintf("%.8x", hash.Sum(nil))
		}
		fmt.Fprintln(hash, kind, literal)
	}
}
