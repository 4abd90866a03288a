package calibration_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/plan/calibration"
	"github.com/ringo-ccl/ringo/internal/test/resave"
	"github.com/ringo-ccl/ringo/internal/test/storedtest"
)

// The file is a profile of version 1. Never write it again: add a file for each new version.
func TestStoredProfile(t *testing.T) {
	stored := storedtest.Read(t, "profile-1.json")
	unversioned := storedtest.Edit(t, stored, `"version": 1,`, "")
	for _, text := range [][]byte{stored, unversioned} {
		profile, err := calibration.Parse(text)
		require.NoError(t, err)
		storedtest.AssertWhole(t, stored, profile)
	}

	_, err := calibration.Parse([]byte(`{"network": [], "version": 2}`))
	assert.ErrorContains(t, err, storedtest.Newer(2))
}

func TestOtherFileIsNoProfile(t *testing.T) {
	for _, text := range []string{`{}`, `{"schema_version": 2}`, `{"version": 1, "name": "train", "ranks": 8}`} {
		_, err := calibration.Parse([]byte(text))
		assert.ErrorContains(t, err, "arbench tune", text)
	}
}

func TestMisspelledCost(t *testing.T) {
	_, err := calibration.Parse(storedtest.Edit(t, storedtest.Read(t, "profile-1.json"), "latency_ns", "latency_us"))
	assert.ErrorContains(t, err, `"latency_us"`)
}

func TestResavedProfile(t *testing.T) {
	resave.Check(t, string(storedtest.Read(t, "profile-1.json")), calibration.Parse)
}

func TestMissingCost(t *testing.T) {
	stored := storedtest.Read(t, "profile-1.json")
	for key, edit := range map[string][2]string{
		"shared.latency_ns":   {`"latency_ns": 140,`, ""},
		"loopback.message_ns": {"1100", "null"},
		"network.ps_per_byte": {",\n  \"ps_per_byte\": 330", ""},
		"reduce_ps_per_byte":  {",\n \"reduce_ps_per_byte\": 37", ""},
	} {
		_, err := calibration.Parse(storedtest.Edit(t, stored, edit[0], edit[1]))
		assert.ErrorContains(t, err, "lacks "+key+";")
	}

	_, err := calibration.Parse(storedtest.Edit(t, stored, "1100", "0"))
	assert.NoError(t, err)
}
