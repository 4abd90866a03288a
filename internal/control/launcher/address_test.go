package launcher

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestAdvertisedHost(t *testing.T) {
	for value, want := range map[string]string{
		"":                  "",
		"gate.example":      "gate.example",
		"203.0.113.7:31000": "203.0.113.7",
		"fd00::9":           "fd00::9",
		"[fd00::9]":         "fd00::9",
		"[fd00::9]:31000":   "fd00::9",
	} {
		assert.Equal(t, want, AdvertisedHost(func(string) string { return value }), value)
	}
}
