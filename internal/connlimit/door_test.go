package connlimit_test

import (
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/ringo-ccl/ringo/internal/connlimit"
)

// guest is a connection from an address. It has one byte to say.
type guest struct {
	net.Conn
	from string
}

func (g guest) RemoteAddr() net.Addr {
	a, _ := net.ResolveTCPAddr("tcp", g.from+":9")
	return a
}

func (g guest) Read(p []byte) (int, error) { return 1, nil }

func TestCrowd(t *testing.T) {
	d := connlimit.New(4)
	enter := func(from string) (v, gone *connlimit.Visitor) { return d.Enter(guest{from: from}) }
	member, _ := enter("10.0.0.1")
	assert.True(t, d.Leave(member, true))
	var own [2]*connlimit.Visitor
	for i := range own {
		own[i], _ = enter("10.0.0.1")
	}
	first, _ := enter("10.0.0.8")
	second, _ := enter("10.0.0.9")
	third, gone := enter("10.0.0.9")
	assert.Same(t, second, gone, "the oldest of the address that has the most")
	assert.False(t, d.Leave(second, false), "it has no place any more")
	_, _ = first.Read(make([]byte, 1))
	_, gone = enter("10.0.0.7")
	assert.Same(t, third, gone, "who is silent, before who speaks")
	for _, v := range own {
		assert.True(t, d.Leave(v, true), "members' addresses give up places last")
	}
}

func TestLogIsNotFilled(t *testing.T) {
	var text strings.Builder
	log, r := slog.New(slog.NewTextHandler(&text, nil)), connlimit.Refusals{Every: time.Hour}
	for range 1000 {
		r.Note(log, "refused", &net.TCPAddr{}, errors.New("a\nb"))
	}
	assert.Equal(t, 1, strings.Count(text.String(), "\n"), text.String())
	assert.Contains(t, text.String(), `reason="a\nb"`)
}
