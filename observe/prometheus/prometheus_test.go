package ringoprom_test

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/test/testenv"
	ringoprom "github.com/ringo-ccl/ringo/observe/prometheus"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// startGroup runs f on three ranks, which stay open until the test ends.
func startGroup(t *testing.T, name string, f func(context.Context, *allreduce.Group)) {
	store, ctx := rendezvous.NewMemory(), t.Context()
	var ranks sync.WaitGroup
	t.Cleanup(ranks.Wait)
	for rank := range 3 {
		ranks.Go(func() {
			g, err := allreduce.Join(ctx, allreduce.Config{Name: name, Rank: rank, WorldSize: 3, Store: store, Observer: ringoprom.Default()})
			if assert.NoError(t, err) {
				defer g.Close()
				f(ctx, g)
				<-ctx.Done()
			}
		})
	}
}

func TestMetrics(t *testing.T) {
	done, name := make(chan error), rand.Text()
	startGroup(t, name, func(ctx context.Context, g *allreduce.Group) {
		done <- allreduce.AllReduce(ctx, g, make([]float32, 10), reduce.Sum)
	})
	require.NoError(t, errors.Join(<-done, <-done, <-done))
	w := httptest.NewRecorder()
	promhttp.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
	for _, want := range []string{
		`ringo_operation_bytes_total{group=%q,operation="allreduce",rank="2"} 40`,
		`ringo_operation_duration_seconds_count{group=%q,operation="allreduce",rank="2"} 1`,
		`ringo_group_size{group=%q,rank="2"} 3`,
		`ringo_blocked_seconds{group=%q,rank="2"} 0`,
	} {
		assert.Contains(t, w.Body.String(), fmt.Sprintf(want+"\n", name))
	}
}

// startPrometheus scrapes target with the shipped rules, whose minutes it shortens to seconds. It
// returns a function that runs a query and returns the labels of the results.
func startPrometheus(t *testing.T, target string) (query func(string) []map[string]string) {
	rules, err := os.ReadFile("alerts.yml")
	require.NoError(t, err)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"alerts.yml": strings.NewReplacer("> 120", "> 3", "[2m]", "[4s]", "for: 5m", "for: 2s").Replace(string(rules)),
		"prometheus.yml": fmt.Sprintf(`{global: {scrape_interval: 500ms, evaluation_interval: 500ms}, rule_files: [alerts.yml],
  scrape_configs: [{job_name: train, static_configs: [{targets: [%q]}]}]}`, target),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	cmd := exec.CommandContext(t.Context(), "prometheus",
		"--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0")
	cmd.Dir = dir
	log, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })
	var address []string
	for lines := bufio.NewScanner(log); address == nil; {
		require.True(t, lines.Scan(), "prometheus exited")
		t.Log(lines.Text())
		address = regexp.MustCompile(`"Listening on".* address=(\S+)`).FindStringSubmatch(lines.Text())
	}
	go io.Copy(io.Discard, log)
	return func(q string) (labels []map[string]string) {
		var reply struct {
			Data struct {
				Result []struct{ Metric map[string]string }
			}
		}
		if r, err := http.PostForm("http://"+address[1]+"/api/v1/query", url.Values{"query": {q}}); err == nil {
			defer r.Body.Close()
			_ = json.NewDecoder(r.Body).Decode(&reply) // fails until the server is ready
		}
		for _, r := range reply.Data.Result {
			labels = append(labels, r.Metric)
		}
		return labels
	}
}

func TestAlerts(t *testing.T) {
	testenv.Need(t, "prometheus", func() error { return exec.Command("prometheus", "--version").Run() })
	server := httptest.NewServer(promhttp.Handler())
	defer server.Close()
	query := startPrometheus(t, server.Listener.Addr().String())

	loop := func(delays ...time.Duration) func(context.Context, *allreduce.Group) {
		return func(ctx context.Context, g *allreduce.Group) {
			for g.Barrier(ctx) == nil {
				<-time.After(delays[g.Rank()] * time.Millisecond)
			}
		}
	}
	startGroup(t, "healthy", loop(200, 200, 200))
	startGroup(t, "slow", loop(0, 0, 200))
	startGroup(t, "stuck", func(ctx context.Context, g *allreduce.Group) {
		if g.Rank() != 2 {
			g.Barrier(ctx)
		}
	})
	scraped, fail := context.WithCancel(t.Context())
	defer fail()
	startGroup(t, "failed", func(ctx context.Context, g *allreduce.Group) {
		<-scraped.Done()
		g.Abort(errors.New("injected"))
		next, err := g.Shrink(ctx, 2)
		if g.Close(); err == nil {
			defer next.Close()
			<-ctx.Done()
		}
	})
	require.Eventually(t, func() bool { return len(query(`ringo_group_size{group="failed"}`)) == 3 }, time.Minute, 200*time.Millisecond)
	fail()
	assert.EventuallyWithT(t, func(t *assert.CollectT) {
		var firing []string
		for _, a := range query(`ALERTS{alertstate="firing"}`) {
			firing = append(firing, a["alertname"]+" "+a["group"]+a["rank"])
		}
		assert.ElementsMatch(t, []string{"RingoStraggler slow2", "RingoStuck stuck", "RingoGroupAborted failed", "RingoRanksLost failed"}, firing)
	}, time.Minute, 200*time.Millisecond)
}
