package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestVersus runs against one fake peer and one that is not installed.
func TestVersus(t *testing.T) {
	dir := t.TempDir()
	script := "#!/bin/sh\nfor size in 4 1024; do echo gloo,new_ring,$2,$size,9,1e6,2e6,3e6,0,2e6,1e6; done\n"
	require.NoError(t, os.WriteFile(filepath.Join(dir, "gloo"), []byte(script), 0o755))
	name := func(n string) string { return filepath.Join(dir, n) }
	r := arbench(t, "vs", "gloo,mpich", "--peers", dir, "-np", "2,3", "-t", "tcp", "--sizes",
		"4,1K", "--quick", "--rounds", "2", "--memory", "unregistered",
		"-n", "5", "-w", "1", "-J", name("r.json"), "--csv", name("r.csv"), "--plot", name("r.svg"))
	if r.status != 0 {
		t.Fatalf("status %d\n%s%s", r.status, r.stdout, r.stderr)
	}
	for _, want := range []string{"**P = 2**", "not installed: mpich: run make -C bench/peers",
		"2000000 new_ring", "| ahead |", "| 1K |"} {
		assert.Contains(t, r.stdout, want)
	}
	for file, want := range map[string]string{"r.json": `"best_peer": "gloo new_ring"`,
		"r.csv": "ringo,unregistered,3,1024,5,", "r.svg": "P = 2"} {
		if text, err := os.ReadFile(name(file)); err != nil || !strings.Contains(string(text), want) {
			t.Errorf("%s lacks %q: %v\n%s", file, want, err, text)
		}
	}
}
