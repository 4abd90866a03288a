package emulate

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

const allConditions = "4,flow=0.1,slow=0.25,loss=0.002,buffer=128K,sites=0112,uplink=0.2,distance=500us,tcp=bbr"

// parseOnLinks returns the checked network of text, on links of 1 Gbit/s and 100 ms.
func parseOnLinks(text string) (Spec, error) {
	s, err := Parse(text)
	if err != nil {
		return s, err
	}
	s.Gbit = 1
	s.Latency = 100 * time.Millisecond
	return s, s.Check()
}

// parseFlags is the inverse of [Spec.Flags].
func parseFlags(t *testing.T, flags string) Spec {
	words := strings.Fields(flags)
	require.Len(t, words, 6)

	s, err := Parse(words[1])
	require.NoError(t, err, flags)
	s.Gbit, err = strconv.ParseFloat(words[3], 64)
	require.NoError(t, err, flags)
	s.Latency, err = time.ParseDuration(words[5])
	require.NoError(t, err, flags)
	return s
}

func TestParse(t *testing.T) {
	s, err := parseOnLinks(allConditions)
	require.NoError(t, err)

	want := Spec{
		Hosts: 4, Gbit: 1, Latency: 100 * time.Millisecond,
		Flow: 0.1, Slow: 0.25, Loss: 0.002, Buffer: 128 << 10,
		Sites: "0112", Uplink: 0.2, Distance: 500 * time.Microsecond, TCP: "bbr",
	}
	assert.Equal(t, want, s)
	assert.Equal(t, 3, s.SiteCount())
	assert.Equal(t, "--emulate "+allConditions+" --gbit 1 --latency 100ms", s.Flags())
	assert.Equal(t, "--emulate 2 --gbit 0.5 --latency 0s", Spec{Hosts: 2, Gbit: 0.5}.Flags())
}

func TestLimits(t *testing.T) {
	for _, c := range []struct{ good, bad, want string }{
		{"2", "1", "want 2 to 32 hosts"},
		{"32", "33", "want 2 to 32 hosts"},
		{"2,flow=1", "flow=1", "want 2 to 32 hosts and then any conditions"},
		{"2", "2,", `unknown condition ""; want one of flow, slow, loss, buffer, sites, uplink, distance, tcp`},
		{"2,flow=1", "2,flow=1,flow=1", "flow is given twice"},
		{"2,flow=1", "2,flow", `flow is "", want Gbit/s`},
		{"2,flow=0.001", "2,flow=0.0009", "want Gbit/s from 0.001 to 10000"},
		{"2,flow=1", "2,flow=NaN", "want Gbit/s"},
		{"2,flow=1", "2,flow=1.1", "flow is 1.1 Gbit/s, want at most the 1 of --gbit"},
		{"2,flow=1,slow=1", "2,flow=1,slow=1.1", "want a share of the connections"},
		{"2,slow=0.5,flow=1", "2,slow=0.5", "slow needs flow"},
		{"2,loss=0.2", "2,loss=0.21", "want a probability above 0 and up to 0.2"},
		{"2,loss=1e-9", "2,loss=0", "want a probability"},
		{"2,loss=0.01", "2,loss=1%", `loss is "1%", want a probability`},
		{"2,buffer=9K", "2,buffer=9215", "want a size of at least 9K"},
		{"2,sites=09,uplink=1", "2,sites=0a,uplink=1", "want a digit for each host"},
		{"3,sites=010,uplink=1", "3,sites=000,uplink=1", "at least two different ones"},
		{"3,sites=011,uplink=1", "3,sites=01,uplink=1", "sites has 2 digits, want one for each of the 3 hosts"},
		{"2,sites=01,distance=1ms", "2,sites=01", "sites needs uplink or distance"},
		{"2,sites=01,uplink=1", "2,uplink=1", "need sites"},
		{"2,sites=01,distance=1ns", "2,distance=1ns", "need sites"},
		{"2,sites=01,uplink=2", "2,sites=01,uplink=2.1", "want at most the 2 of all hosts together"},
		{"2,sites=01,distance=5ms", "2,sites=01,distance=5", "want a time above 0"},
		{"2,sites=01,distance=300ms", "2,sites=01,distance=301ms", "add up to 401ms, want at most 400ms"},
		{"2,tcp=reno", "2,tcp=reno rto_min 1s", "want cubic, bbr or reno"},
	} {
		_, err := parseOnLinks(c.good)
		assert.NoError(t, err, c.good)
		_, err = parseOnLinks(c.bad)
		assert.ErrorContains(t, err, c.want, c.bad)
	}
}

func TestDropsNeedCongestionControl(t *testing.T) {
	for text, want := range map[string]string{
		"2,flow=1":           "",
		"2,loss=0.1":         "cubic",
		"2,buffer=1M":        "cubic",
		"2,loss=0.1,tcp=bbr": "bbr",
		"2,tcp=reno":         "reno",
	} {
		s, err := Parse(text)
		require.NoError(t, err)
		assert.Equal(t, want, s.congestionControl(), text)
	}
}

func TestDraw(t *testing.T) {
	random := testenv.Rand(t)
	var drawn strings.Builder
	for range 500 {
		seed := random.Uint64()
		s := Draw(seed)
		require.Equal(t, s, Draw(seed))
		require.NoError(t, s.Check(), s.Flags())
		require.NotEmpty(t, s.Conditions())
		require.Equal(t, s, parseFlags(t, s.Flags()))
		drawn.WriteString(s.Conditions())
	}

	for _, c := range new(Spec).conditions() {
		assert.Contains(t, drawn.String(), c.name+"=", "never drawn")
	}
}

func FuzzParse(f *testing.F) {
	f.Add(allConditions)
	f.Add("2")
	f.Fuzz(func(t *testing.T, text string) {
		if s, err := parseOnLinks(text); err == nil {
			require.Equal(t, s, parseFlags(t, s.Flags()))
		}
	})
}
