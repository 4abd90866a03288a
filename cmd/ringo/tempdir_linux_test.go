package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
	"github.com/ringo-ccl/ringo/internal/test/seccomp"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// runSpareInWrapper runs a job in which a spare takes over. A shell runs script before it executes the program.
// The launcher can exit with 0 only if the ranks have reported their groups.
func runSpareInWrapper(t *testing.T, tempDir, script string) {
	cmd := binary.Command(t, "run", "-np", "3", "--spares", "1", "sh", "-c", script+`; exec "$0"`, os.Args[0])
	cmd.Env = append(cmd.Env, scenarioVariable+"=spare", "TMPDIR="+tempDir)

	r := cmdtest.Run(t, cmd)
	assert.Zero(t, r.Status, "%s%s", r.Stdout, r.Stderr)
	assert.Equal(t, 3, strings.Count(r.Stdout, "finished with 3 ranks"), r.Stdout)
	assert.NotContains(t, r.Stderr, "RINGO_NOTIFY_FILE")
}

// TestRunNeedsNoTemporaryDirectory gives the launcher a directory in which nothing can be created. The wrapper
// also replaces the inherited descriptor with a file of its own.
func TestRunNeedsNoTemporaryDirectory(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	log := filepath.Join(t.TempDir(), "log")
	runSpareInWrapper(t, "/nonexistent", fmt.Sprintf("exec 3>>%q", log))

	text, err := os.ReadFile(log)
	require.NoError(t, err)
	assert.Empty(t, string(text))
}

// TestRunSurvivesCleaningInSandbox deletes the files that the launcher uses if it cannot keep them in memory.
func TestRunSurvivesCleaningInSandbox(t *testing.T) {
	testenv.Long(t)
	seccomp.Run(t, []seccomp.Rule{{Call: unix.SYS_MEMFD_CREATE, Errno: unix.ENOSYS}}, func(t *testing.T) {
		runSpareInWrapper(t, t.TempDir(), `rm "$RINGO_NOTIFY_FILE" || exit`)
	})
}

// TestRunPassesDescriptorsOn checks that the descriptor for the reports does not displace one of the user.
func TestRunPassesDescriptorsOn(t *testing.T) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	defer log.Close()

	cmd := binary.Command(t, "run", "-np", "1", "sh", "-c", "echo logged >&3")
	cmd.ExtraFiles = []*os.File{log}
	require.Zero(t, cmdtest.Run(t, cmd).Status)

	text, err := os.ReadFile(log.Name())
	require.NoError(t, err)
	assert.Equal(t, "logged\n", string(text))
}

// TestHostsRestartAfterCleaning has the first two processes of a rank damage the host's temporary directory and fail.
func TestHostsRestartAfterCleaning(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const (
		copied   = `/tmp/ringo-\w+/bin/the program`
		fromProc = `/proc/\d+/fd/\d+`
	)
	for name, test := range map[string]struct{ damage, startedAs string }{
		"locked":   {damage: `flock -n "$TMPDIR"/* echo not locked`, startedAs: copied},
		"files":    {damage: `find "$TMPDIR" -type f -delete`, startedAs: copied},
		"all":      {damage: `rm -rf "$TMPDIR"/*`, startedAs: copied},
		"removed":  {damage: `rm -rf "$TMPDIR"`, startedAs: fromProc},
		"squatted": {damage: `dir=$(echo "$TMPDIR"/*); rm -rf "$dir"; mkdir "$dir"`, startedAs: fromProc},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			script := fmt.Sprintf(`#!/bin/sh
				if mkdir first || mkdir second; then %s; exit 1; fi
				mkdir -p "$TMPDIR"
				echo "$0"`, test.damage)
			program := installProgram(t, []byte(script))

			hosts := newFakeHosts(t, fmt.Sprintf("rm %q", program)) // so that the host needs a copy
			r := cmdtest.Run(t, hosts.command(t, "a", "--restarts", "2", "--label=false", program))
			assert.Zero(t, r.Status, r.Stderr)
			assert.Regexp(t, `^\S*`+test.startedAs+"\n$", r.Stdout)
		})
	}
}
