// These tests have their own directory because they use internal packages of the root module; see
// docs/DEPENDENCIES.md.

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
	store := rendezvous.NewMemory()
	ctx := t.Context()
	var ranks sync.WaitGroup
	t.Cleanup(ranks.Wait)

	for rank := range 3 {
		ranks.Go(func() {
			config := allreduce.Config{Name: name, Rank: rank, WorldSize: 3, Store: store, Observer: ringoprom.Default()}
			g, err := allreduce.Join(ctx, config)
			if !assert.NoError(t, err) {
				return
			}
			defer g.Close()

			f(ctx, g)
			<-ctx.Done()
		})
	}
}

func TestMetrics(t *testing.T) {
	done := make(chan error)
	name := rand.Text() // the default registry outlives a run of this test
	startGroup(t, name, func(ctx context.Context, g *allreduce.Group) {
		done <- allreduce.AllReduce(ctx, g, make([]float32, 10), reduce.Sum)
	})
	require.NoError(t, errors.Join(<-done, <-done, <-done))

	w := httptest.NewRecorder()
	promhttp.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
	for _, want := range []string{
		`ringo_operation_bytes_total{group=%q,host=%q,operation="allreduce",rank="2"} 40`,
		`ringo_operation_duration_seconds_count{group=%q,host=%q,operation="allreduce",rank="2"} 1`,
		`ringo_group_size{group=%q,group_rank="2",host=%q,rank="2",subgroup="false"} 3`,
		`ringo_blocked_seconds{group=%q,host=%q,rank="2"} 0`,
	} {
		assert.Contains(t, w.Body.String(), fmt.Sprintf(want+"\n", name, hostname(t)))
	}
}

func hostname(t *testing.T) string {
	name, err := os.Hostname()
	require.NoError(t, err)
	return name
}

// Subgroups that are created in a loop have the launch rank as a label, and share their series.
func TestSubgroupLabels(t *testing.T) {
	done := make(chan error)
	name := rand.Text()
	startGroup(t, name, func(ctx context.Context, g *allreduce.Group) {
		var errs []error
		for step := range 3 {
			sub, err := g.Split(ctx, step, -g.Rank())
			if err == nil {
				err = errors.Join(sub.Barrier(ctx), sub.Close())
			}
			errs = append(errs, err)
		}
		done <- errors.Join(errs...)
	})
	require.NoError(t, errors.Join(<-done, <-done, <-done))

	w := httptest.NewRecorder()
	promhttp.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
	const want = `ringo_operation_duration_seconds_count{group="%s/1.0",host=%q,operation="barrier",rank="2"} 3`
	assert.Contains(t, w.Body.String(), fmt.Sprintf(want+"\n", name, hostname(t)))
}

func TestAgreeIsCounted(t *testing.T) {
	scrape := func() string {
		w := httptest.NewRecorder()
		promhttp.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		return w.Body.String()
	}
	done := make(chan error)
	name := rand.Text()
	blocked := fmt.Sprintf(`ringo_blocked_seconds{group=%q,host=%q,rank="0"} `, name, hostname(t))

	startGroup(t, name, func(ctx context.Context, g *allreduce.Group) {
		if g.Rank() == 2 {
			isBlocked := func() bool {
				text := scrape()
				return strings.Contains(text, blocked) && !strings.Contains(text, blocked+"0\n")
			}
			assert.Eventually(t, isBlocked, testenv.HangTimeout, time.Millisecond)
		}
		_, err := g.Agree(ctx, 1)
		done <- err
	})
	require.NoError(t, errors.Join(<-done, <-done, <-done))

	const count = `ringo_operation_duration_seconds_count{group=%q,host=%q,operation="agree",rank="0"} 1`
	assert.Contains(t, scrape(), fmt.Sprintf(count+"\n", name, hostname(t)))
	assert.Contains(t, scrape(), blocked+"0\n")
}

func TestWithdrawnReceiveIsNotCounted(t *testing.T) {
	ctx := t.Context()
	name := rand.Text()
	g, err := allreduce.Join(ctx, allreduce.Config{Name: name, WorldSize: 1, Observer: ringoprom.Default()})
	require.NoError(t, err)
	defer g.Close()

	work, err := g.Start(ctx, allreduce.RecvRequest(make([]int, 1), allreduce.AnySource))
	require.NoError(t, err)
	require.True(t, work.Cancel())
	require.ErrorIs(t, work.Wait(ctx), allreduce.ErrWithdrawn)

	w := httptest.NewRecorder()
	promhttp.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
	assert.NotContains(t, w.Body.String(), fmt.Sprintf(`{group=%q,host=%q,operation="recv"`, name, hostname(t)))
	assert.Contains(t, w.Body.String(), fmt.Sprintf(`ringo_blocked_seconds{group=%q,host=%q,rank="0"} 0`+"\n", name, hostname(t)))
}

// writeConfig returns a directory that configures Prometheus to scrape target with the shipped rules,
// whose minutes it shortens to seconds.
func writeConfig(t *testing.T, target string) string {
	rules, err := os.ReadFile("../alerts.yml")
	require.NoError(t, err)

	dir := t.TempDir()
	for name, text := range map[string]string{
		"alerts.yml": strings.NewReplacer("> 120", "> 3", "[2m]", "[4s]", "for: 5m", "for: 2s").Replace(string(rules)),
		"prometheus.yml": fmt.Sprintf(`{global: {scrape_interval: 500ms, evaluation_interval: 500ms}, rule_files: [alerts.yml],
  scrape_configs: [{job_name: train, static_configs: [{targets: [%q]}]}]}`, target),
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	return dir
}

var listening = regexp.MustCompile(`"Listening on".* address=(\S+)`)

// startPrometheus starts a server that scrapes target, and returns its address.
func startPrometheus(t *testing.T, target string) string {
	cmd := exec.CommandContext(t.Context(), "prometheus",
		"--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0")
	cmd.Dir = writeConfig(t, target)
	log, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	t.Cleanup(func() { cmd.Wait() })

	// Only the log tells which port it got.
	lines := bufio.NewScanner(log)
	for {
		require.True(t, lines.Scan(), "prometheus exited")
		t.Log(lines.Text())
		if match := listening.FindStringSubmatch(lines.Text()); match != nil {
			go io.Copy(io.Discard, log)
			return match[1]
		}
	}
}

// query returns the labels of the results of q, or nothing until the server is ready.
func query(server, q string) (labels []map[string]string) {
	response, err := http.PostForm("http://"+server+"/api/v1/query", url.Values{"query": {q}})
	if err != nil {
		return nil
	}
	defer response.Body.Close()

	var reply struct {
		Data struct {
			Result []struct{ Metric map[string]string }
		}
	}
	_ = json.NewDecoder(response.Body).Decode(&reply)
	for _, r := range reply.Data.Result {
		labels = append(labels, r.Metric)
	}
	return labels
}

// barrierLoop returns a rank that calls Barrier until the test ends, with a delay by rank in between.
func barrierLoop(delays ...time.Duration) func(context.Context, *allreduce.Group) {
	return func(ctx context.Context, g *allreduce.Group) {
		for g.Barrier(ctx) == nil {
			<-time.After(delays[g.Rank()])
		}
	}
}

// Of five groups, each but the healthy one must raise its own alerts and no others.
func TestAlerts(t *testing.T) {
	testenv.NeedTimed(t) // the shortened rules compare the ranks' waits over a few seconds
	testenv.Need(t, "prometheus", func() error { return exec.Command("prometheus", "--version").Run() })
	target := httptest.NewServer(promhttp.Handler())
	defer target.Close()
	server := startPrometheus(t, target.Listener.Addr().String())

	const step = 200 * time.Millisecond
	startGroup(t, "healthy", barrierLoop(step, step, step))
	startGroup(t, "slow", barrierLoop(0, 0, step))
	startGroup(t, "grid", func(ctx context.Context, g *allreduce.Group) {
		subgroup, err := g.Split(ctx, 0, -g.Rank()) // reverses the ranks
		if err == nil {
			defer subgroup.Close()
			barrierLoop(0, 0, step)(ctx, subgroup)
		}
	})
	startGroup(t, "stuck", func(ctx context.Context, g *allreduce.Group) {
		if g.Rank() != 2 {
			g.Barrier(ctx)
		}
	})

	// The rules compare with earlier samples, so this group fails only after it has been scraped.
	scraped, fail := context.WithCancel(t.Context())
	defer fail()
	startGroup(t, "failed", func(ctx context.Context, g *allreduce.Group) {
		<-scraped.Done()
		g.Abort(errors.New("injected"))
		next, err := g.Shrink(ctx, 2)
		g.Close()
		if err == nil {
			defer next.Close()
			<-ctx.Done()
		}
	})
	allScraped := func() bool { return len(query(server, `ringo_group_size{group="failed"}`)) == 3 }
	require.Eventually(t, allScraped, testenv.TimeLimit(time.Minute), 200*time.Millisecond)
	fail()

	want := []string{
		"RingoStraggler slow2", "RingoStraggler grid0", "RingoStuck stuck", "RingoGroupAborted failed", "RingoRanksLost failed",
	}
	assert.EventuallyWithT(t, func(t *assert.CollectT) {
		var firing []string
		for _, a := range query(server, `ALERTS{alertstate="firing"}`) {
			firing = append(firing, a["alertname"]+" "+a["group"]+a["rank"])
		}
		assert.ElementsMatch(t, want, firing)
	}, testenv.TimeLimit(time.Minute), 200*time.Millisecond)

	waitsForStraggler := func() bool { return len(query(server, `ringo_wait_seconds_total{group="grid",peer="0"}`)) > 0 }
	assert.Eventually(t, waitsForStraggler, testenv.TimeLimit(time.Minute), 200*time.Millisecond)
}
