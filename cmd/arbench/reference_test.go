package main

import (
	"testing"

	"github.com/ringo-ccl/ringo/cmd/internal/cmdtest"
)

func TestReference(t *testing.T) { cmdtest.CheckReference(t, newRoot(nil)) }
