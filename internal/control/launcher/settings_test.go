package launcher

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestSingleHost(t *testing.T) {
	for name, test := range map[string]struct {
		launch Launch
		want   bool
	}{
		"one rank":           {Launch{WorldSize: 1}, true},
		"all ranks local":    {Launch{WorldSize: 2, LocalSize: 2}, true},
		"some ranks local":   {Launch{WorldSize: 4, LocalSize: 2}, false},
		"unknown local size": {Launch{WorldSize: 4}, false},
		"no launcher":        {Launch{}, false},
	} {
		assert.Equal(t, test.want, test.launch.SingleHost(), name)
	}
}

func TestOwnsStore(t *testing.T) {
	for name, test := range map[string]struct {
		launch Launch
		want   bool
	}{
		"directory, rank 0": {Launch{Store: "file:///job"}, true},
		"directory, rank 1": {Launch{Store: "file:///job", Rank: 1, Serve: true}, false},
		"TCP server":        {Launch{Store: "tcp://h:1", Rank: 1, Serve: true}, true},
		"TCP client":        {Launch{Store: "tcp://h:1"}, false},
		"standalone":        {Launch{Store: "ringo://h:1", Serve: true}, false},
		"no store":          {Launch{Serve: true}, false},
	} {
		assert.Equal(t, test.want, test.launch.OwnsStore(), name)
	}
}
