package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/internal/control/notify"
	"github.com/ringo-ccl/ringo/reduce"
	"github.com/ringo-ccl/ringo/rendezvous"
)

// scenarioVariable makes the test binary act as a rank and names the scenario to run.
const scenarioVariable = "RINGO_TEST_SCENARIO"

// runScenario is the main function of such a rank. It runs in the test's directory.
func runScenario(scenario string) int {
	switch scenario {
	case "sum":
		return exitCode(sum())
	case "worker":
		return exitCode(printWorkers())
	case "join-allocation":
		return exitCode(printJoinAllocation())
	case "fail", "die":
		return failRank1(scenario == "die")
	case "graceful":
		return await(syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP)
	case "ignore-signals":
		return ignoreSignals()
	case "checkpoint":
		return checkpoint()
	case "idle":
		return idle()
	case "steps":
		return idleAfterSteps()
	case "skip-agree":
		return skipAgree()
	case "grow":
		return exitCode(grow())
	case "train":
		return exitCode(train())
	case "late-replacement":
		return lateReplacement()
	case "spare":
		return exitCode(useSpare())
	case "second-group":
		return exitCode(evictFromSecondGroup())
	case "stuck":
		return exitCode(excludeStuckRank())
	case "replace-stuck", "replace-frozen":
		return exitCode(replaceExcluded(scenario == "replace-frozen"))
	case "busy-grow", "busy-finish":
		return exitCode(outlastJoinTimeout(scenario == "busy-grow"))
	case "grid-hang":
		return exitCode(hangInGrid())
	case "grid-hang-unreported": // as if rank 2 were killed before it could report its wait
		if os.Getenv("RINGO_RANK") == "2" {
			_ = os.Unsetenv("RINGO_NOTIFY_FILE") // fails only for an invalid name
		}
		return exitCode(hangInGrid())
	case "outlast-spare":
		return outlastSpare()
	case "early-exit":
		return exitCode(exitEarly())
	case "ddp":
		return runTraining()
	case "recover":
		return failRank1Once()
	}
	return 0
}

// hangInGrid makes rank 3 of a 2×2 grid hang. Ranks 1 and 2 wait for it, and rank 0 waits for rank 2. Only
// rank 0 has a timeout.
func hangInGrid() error {
	ctx := context.Background()
	if os.Getenv("RINGO_RANK") != "0" {
		_ = os.Unsetenv("RINGO_OP_TIMEOUT") // fails only for an invalid name
	}
	world, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	row, err := world.Split(ctx, world.Rank()/2, 0, allreduce.WithName("row"))
	if err != nil {
		return err
	}
	column, err := world.Split(ctx, world.Rank()%2, 0, allreduce.WithName("column"))
	if err != nil {
		return err
	}

	if world.Rank() == 3 {
		<-time.After(time.Hour)
	}
	if err := row.Barrier(ctx); err != nil {
		return err
	}
	return column.Barrier(ctx)
}

// printJoinAllocation prints the number of bytes that Join allocates for the records of the members.
func printJoinAllocation() error {
	runtime.MemProfileRate = 1
	g, err := allreduce.Join(context.Background(), allreduce.Config{})
	if err != nil {
		return err
	}

	runtime.GC() // completes the profile
	count, _ := runtime.MemProfile(nil, true)
	records := make([]runtime.MemProfileRecord, 2*count) // the profile may grow between the two calls
	count, _ = runtime.MemProfile(records, true)

	var bytes int64
	for _, r := range records[:count] {
		stack := libraryFunctions(r.Stack())
		if len(stack) > 0 && recordFunction.MatchString(stack[0]) && !slices.ContainsFunc(stack, periodicFunction.MatchString) {
			bytes += r.AllocBytes
		}
	}
	fmt.Println(bytes)
	return g.Close()
}

var (
	// Other packages allocate state for each local peer, of which there are at most 64.
	recordFunction = regexp.MustCompile(`/(membership|bootstrap)\.`)

	// What these functions allocate grows with the duration of Join, and so with the load of the machine.
	periodicFunction = regexp.MustCompile(`\.(checkLiveness|keepLease|watchDebuggers|anyHeld)$`)
)

// libraryFunctions returns the names of the library's functions in stack, the innermost first.
func libraryFunctions(stack []uintptr) []string {
	var names []string
	frames := runtime.CallersFrames(stack)
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if strings.HasPrefix(frame.Function, "github.com/ringo-ccl/ringo/") {
			names = append(names, frame.Function)
		}
	}
	return names
}

// failRank1 makes rank 1 exit with status 7, or kill itself, once the other two ranks are ready for
// SIGTERM.
func failRank1(kill bool) int {
	if os.Getenv("RINGO_RANK") != "1" {
		return await(syscall.SIGTERM)
	}

	awaitFiles("ready-*", 2)
	fmt.Println("something is wrong")
	if kill {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}
	return 7
}

// failRank1Once makes the first process of rank 1 exit with status 3. Rank 0 waits for the second.
func failRank1Once() int {
	if os.Getenv("RINGO_RANK") != "1" {
		awaitFiles("again", 1)
		return 0
	}
	if isFirstProcess("failed") {
		return 3
	}
	return exitCode(os.WriteFile("again", nil, 0o644))
}

// lateReplacement makes rank 1 crash. The others finish without it, and its replacement never joins.
func lateReplacement() int {
	isVictim := os.Getenv("RINGO_RANK") == "1"
	if isVictim && !isFirstProcess("crashed") {
		await(syscall.SIGTERM)
		return 1
	}

	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{DumpDir: "none"})
	if err != nil {
		return exitCode(err)
	}
	defer g.Close()
	if isVictim {
		os.Exit(9) //nolint:gocritic // a crash does not close the group
	}

	survivors, err := g.Shrink(ctx)
	if err != nil {
		return exitCode(err)
	}
	fmt.Println("finished with", survivors.Size(), "ranks")
	return exitCode(survivors.Close())
}

// shapeVariable tells the scenarios with other groups which Config to use; see configOf.
const shapeVariable = "RINGO_TEST_SHAPE"

// configOf returns a Config with the properties that shape lists.
func configOf(ctx context.Context, shape string, rank, size int) (allreduce.Config, error) {
	c := allreduce.Config{DumpDir: "none"}
	if strings.Contains(shape, "name") {
		c.Name = "second"
	}
	if strings.Contains(shape, "ranks") {
		c.Rank = rank
		c.WorldSize = size
	}
	if !strings.Contains(shape, "store") {
		return c, nil
	}

	var err error
	c.Store, err = rendezvous.Dial(ctx, os.Getenv("RINGO_TEST_STORE"), rendezvous.ClientConfig{Insecure: true})
	return c, err
}

// evictFromSecondGroup makes the two members of a job join a second group, which goes on without its rank 1.
// They then print what they have told the launcher.
func evictFromSecondGroup() error {
	ctx := context.Background()
	shape := os.Getenv(shapeVariable)
	rank, _ := strconv.Atoi(os.Getenv("RINGO_RANK"))
	c, err := configOf(ctx, shape, 1-rank, 2)
	if err != nil {
		return err
	}

	joinsEarly := strings.Contains(shape, "early")
	var second *allreduce.Group
	if joinsEarly {
		if second, err = allreduce.Join(ctx, c); err != nil {
			return err
		}
	}
	job, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}
	if !joinsEarly {
		if second, err = allreduce.Join(ctx, c); err != nil {
			return err
		}
	}

	// A rank that is evicted within Join would start over. Afterward, the eviction may end its barrier.
	_ = second.Barrier(ctx)
	if second.Rank() == 0 {
		survivor, err := second.Shrink(ctx, 1)
		if err != nil {
			return err
		}
		defer survivor.Close()
	}
	err = job.Barrier(ctx)
	_ = second.Close() // it has aborted

	text, readErr := os.ReadFile(os.Getenv(notify.Variable))
	part := notify.Parse(text)
	fmt.Printf("size %d, lost %v\n", part.Group.Size, part.Lost)
	return errors.Join(err, readErr, job.Close())
}

// useSpare kills the first process of rank 0. The others shrink the group, which MinSize holds at three.
func useSpare() error {
	ctx := context.Background()
	rank, _ := strconv.Atoi(os.Getenv("RINGO_RANK"))
	size, _ := strconv.Atoi(os.Getenv("RINGO_WORLD_SIZE"))
	c, err := configOf(ctx, os.Getenv(shapeVariable), rank, size)
	if err != nil {
		return err
	}

	c.MinSize = 3
	g, err := allreduce.Join(ctx, c)
	if err != nil {
		return err
	}
	if os.Getenv("RINGO_RANK") == "0" && isFirstProcess("died") {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	}

	if g.Barrier(ctx) != nil {
		defer g.Close()
		g, err = g.Shrink(ctx)
		if err != nil {
			return err
		}
		if err := g.Barrier(ctx); err != nil {
			return err
		}
	}
	fmt.Println("finished with", g.Size(), "ranks")
	return g.Close()
}

// excludeStuckRank makes rank 0 hang until it is terminated. The others finish without it.
func excludeStuckRank() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{DumpDir: "none"})
	if err != nil {
		return err
	}
	defer g.Close()
	if g.Rank() == 0 {
		await(syscall.SIGTERM)
		return errors.New("terminated")
	}

	awaitFiles("ready-*", 1)
	next, err := g.Shrink(ctx, 0)
	if err != nil {
		return err
	}
	return next.Close()
}

// outlastSpare makes the members close the group, and exit only after the spare has failed with ErrFinished.
func outlastSpare() int {
	g, err := allreduce.Join(context.Background(), allreduce.Config{})
	if errors.Is(err, allreduce.ErrFinished) {
		text, _ := os.ReadFile(os.Getenv("RINGO_NOTIFY_FILE")) // the test expects its contents
		fmt.Println("notified that the job has finished:", notify.Parse(text).Finished)
		_ = os.WriteFile("dismissed", nil, 0o644) // otherwise the test times out
	}
	if err != nil {
		return exitCode(err)
	}

	err = g.Close()
	awaitFiles("dismissed", 1)
	return exitCode(err)
}

// isFirstProcess creates the directory marker and reports whether no earlier process had done so.
func isFirstProcess(marker string) bool {
	return os.Mkdir(marker, 0o755) == nil
}

// ignoreSignals starts a child process, prints both PIDs and runs until it is killed.
func ignoreSignals() int {
	signal.Ignore(syscall.SIGINT, syscall.SIGTERM)
	child := exec.Command("sleep", "600")
	if err := child.Start(); err != nil {
		return 1
	}
	fmt.Println("ready", os.Getpid(), child.Process.Pid)
	_ = child.Wait()
	return 0
}

// checkpoint imitates a rank that saves its state on SIGTERM. It finishes on SIGUSR1.
func checkpoint() int {
	saved := make(chan os.Signal, 1)
	signal.Notify(saved, syscall.SIGUSR1)
	await(syscall.SIGTERM)
	<-saved
	return 0
}

// idle joins a group and waits for SIGTERM.
func idle() int {
	g, err := allreduce.Join(context.Background(), allreduce.Config{DumpDir: "none"})
	if err != nil {
		return exitCode(err)
	}
	defer g.Close()
	return await(syscall.SIGTERM)
}

// stepBytes is the size of the AllReduce in each step of idleAfterSteps.
const stepBytes = 4000

func idleAfterSteps() int {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{DumpDir: "none"})
	if err != nil {
		return exitCode(err)
	}
	defer g.Close()

	for range 20 {
		<-time.After(time.Millisecond) // computes
		if err := allreduce.AllReduce(ctx, g, make([]float32, stepBytes/4), reduce.Sum); err != nil {
			return exitCode(err)
		}
	}
	return await(syscall.SIGTERM)
}

// awaitFiles waits until n files match pattern.
func awaitFiles(pattern string, n int) {
	for {
		if found, _ := filepath.Glob(pattern); len(found) == n {
			return
		}
		//nolint:forbidigo // polls for files written by other processes
		time.Sleep(time.Millisecond)
	}
}

func exitCode(err error) int {
	if err != nil {
		fmt.Println(err)
		return 1
	}
	return 0
}

// await announces readiness, waits for one of signals and prints it.
func await(signals ...os.Signal) int {
	c := make(chan os.Signal, 1)
	signal.Notify(c, signals...)
	fmt.Println("ready", os.Getpid())
	if err := os.WriteFile("ready-"+os.Getenv("RINGO_RANK"), nil, 0o644); err != nil {
		return exitCode(err)
	}
	fmt.Println("got", <-c)
	return 0
}

// sum joins using only the environment. It prints the sum of rank+1 and torchrun's variables.
func sum() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	x := []int64{int64(g.Rank() + 1)}
	err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	fmt.Println("the sum is", x[0])
	closeErr := g.Close()
	if err := errors.Join(err, closeErr); err != nil {
		return err
	}

	fmt.Println("torchrun's:", os.Getenv("RANK"), os.Getenv("WORLD_SIZE"), os.Getenv("LOCAL_RANK"), os.Getenv("MASTER_ADDR"))
	return nil
}

// printWorkers prints this process's rank, and the PIDs of all ranks in order.
func printWorkers() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{DumpDir: "none"})
	if err != nil {
		return err
	}

	pids := make([]int, g.Size())
	pids[g.Rank()] = os.Getpid()
	err = allreduce.AllReduce(ctx, g, pids, reduce.Sum)
	fmt.Println("rank", g.Rank(), "of", pids)
	return errors.Join(err, g.Close())
}

// train runs AllReduce in a loop, shrinking and growing the group as needed. The victim kills
// itself at a given step, and all ranks exit once its replacement has joined.
func train() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	if err != nil {
		return err
	}

	var victim, fatalStep int
	if _, err := fmt.Sscan(os.Getenv("RINGO_TEST_VICTIM"), &victim, &fatalStep); err != nil {
		return err
	}
	isVictim := os.Getenv("RINGO_RANK") == fmt.Sprint(victim)
	dying := isVictim && isFirstProcess("died")

	// The second element of each sum counts the replacements, so that all ranks stop in the same step.
	var replacement int64
	if isVictim && !dying {
		replacement = 1
	}

	for step := 0; ; step++ {
		if dying && step == fatalStep {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		}
		x := []int64{1, replacement}
		err := allreduce.AllReduce(ctx, g, x, reduce.Sum)
		members, replacements := x[0], x[1]

		var next *allreduce.Group
		switch {
		case err != nil:
			next, err = g.Shrink(ctx)
		case members != int64(g.Size()):
			return fmt.Errorf("sum over %d ranks is %d", g.Size(), members)
		case replacements > 0:
			fmt.Println("trained on", members)
			return g.Close()
		default:
			next, err = g.Grow(ctx)
			if err != nil { // the victim may die during Grow
				next, err = g.Shrink(ctx)
			}
		}
		if err != nil {
			return err
		}

		if next != g {
			_ = g.Close() // the old group may have aborted
			g = next
		}
	}
}

// grow admits joining ranks until the group has four.
func grow() error {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{})
	fmt.Println("ready", os.Getpid())
	if err != nil {
		return err
	}

	for g.Size() < 4 {
		next, err := g.Grow(ctx)
		if err != nil {
			return err
		}
		if next == g { // nobody was waiting to join
			continue
		}
		if err := g.Close(); err != nil {
			return err
		}
		g = next
	}

	x := []int64{1}
	err = allreduce.AllReduce(ctx, g, x, reduce.Sum)
	fmt.Println("grew to", x[0])
	return errors.Join(err, g.Close())
}

// skipAgree makes rank 0 wait in Agree for rank 1, which only waits for SIGTERM.
func skipAgree() int {
	ctx := context.Background()
	g, err := allreduce.Join(ctx, allreduce.Config{DumpDir: "none"})
	if err != nil {
		return exitCode(err)
	}
	defer g.Close()

	if g.Rank() == 0 {
		go func() { _, _ = g.Agree(ctx, 1) }() // Close ends it
	}
	return await(syscall.SIGTERM)
}
