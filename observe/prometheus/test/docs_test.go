package ringoprom_test

import (
	"os"
	"regexp"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	ringoprom "github.com/ringo-ccl/ringo/observe/prometheus"
)

func TestMetricsDocumented(t *testing.T) {
	descriptions := make(chan *prometheus.Desc)
	go func() {
		defer close(descriptions)
		ringoprom.New().Describe(descriptions)
	}()

	name := regexp.MustCompile(`ringo_\w+`)
	var exported []string
	for description := range descriptions {
		exported = append(exported, name.FindString(description.String()))
	}

	page, err := os.ReadFile("../../../docs/guides/observability.md")
	require.NoError(t, err)
	assert.ElementsMatch(t, exported, name.FindAllString(string(page), -1))
}
