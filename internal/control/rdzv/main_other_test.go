//go:build !linux

package rdzv

import (
	"os"
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.RunWithTempHome(m)) }
