package main

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestDocumented: the page lists the policies that there are.
func TestDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../docs/SIMULATOR.md")
	require.NoError(t, err)
	assert.True(t, strings.Contains(string(text), "<!-- worth: table -->\n"+policies()+"<!-- end -->"), "make worth writes it again")
}
