package sites_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/plan/sites"
)

const us = time.Microsecond

// parse returns the sites that a text such as "0101" lists.
func parse(text string) []int {
	var numbers []int
	for _, digit := range text {
		numbers = append(numbers, int(digit-'0'))
	}
	return numbers
}

func allPairs(siteOf []int, near, far time.Duration) []sites.Link {
	var links []sites.Link
	for a := range siteOf {
		for b := range a {
			l := sites.Link{A: a, B: b, RoundTrip: far}
			if siteOf[a] == siteOf[b] {
				l.RoundTrip = near
			}
			links = append(links, l)
		}
	}
	return links
}

func TestFind(t *testing.T) {
	for _, tt := range []struct {
		actual    string
		near, far time.Duration
		want      string
	}{
		{"0", us, us, ""},
		{"01", us, time.Second, ""},
		{"0000", time.Second, 0, ""},
		{"1010", 50 * us, 350 * us, "0101"},
		{"1010", 50 * us, 349 * us, ""},
		{"0120120", 1000 * us, 2000 * us, "0120120"},
		{"0120120", 1000 * us, 1999 * us, ""},
		{"0011", 12_000 * us, 16_000 * us, "0011"},
		{"0011", 12_000 * us, 15_999 * us, ""},
		{"0011", 40_000 * us, 50_000 * us, "0011"},
		{"0011", 40_000 * us, 49_999 * us, ""},
		{"001", us, time.Second, "001"},
		{"0011", 0, time.Second, ""},
		{"001122", us, 0, ""},
	} {
		actual := parse(tt.actual)
		assert.Equal(t, parse(tt.want), sites.Find(len(actual), allPairs(actual, tt.near, tt.far)), "%+v", tt)
	}
}

func TestFindIgnoresSlowLink(t *testing.T) {
	for actual, want := range map[string]string{"0000": "", "010101": "010101"} {
		for slow := range len(actual) * (len(actual) - 1) / 2 {
			links := allPairs(parse(actual), 50*us, 1000*us)
			links[slow].RoundTrip = time.Second
			assert.Equal(t, parse(want), sites.Find(len(actual), links), "link %d of %s", slow, actual)
		}
	}
}

func TestInterleaved(t *testing.T) {
	for ring, want := range map[string]bool{
		"":       false,
		"0000":   false,
		"0011":   false,
		"0110":   false,
		"010200": false,
		"011220": false,
		"0101":   true,
		"010212": true,
	} {
		assert.Equal(t, want, sites.Interleaved(parse(ring)), ring)
	}
}
