// Command cluster runs a program as four ranks on two emulated hosts, each with two GPUs and two RDMA NICs, for
// the browser tests. It needs root and the libraries of package emulator.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"time"

	"github.com/ringo-ccl/ringo/internal/test/emulator"
	"github.com/ringo-ccl/ringo/internal/test/testhosts"
)

// timeout ends a job whose ranks wait for one that has failed to start.
const timeout = 2 * time.Minute

func main() {
	if len(os.Args) < 2 {
		log.Fatal("usage: cluster PROGRAM [ARG...]")
	}
	if err := run(os.Args[1], os.Args[2:]); err != nil {
		log.Fatal(err)
	}
}

func run(program string, args []string) (err error) {
	if err := emulator.CheckSupport(); err != nil {
		return err
	}

	hosts := emulator.DGXH100(2).Times(2)
	network, err := testhosts.Open(len(hosts))
	if err != nil {
		return err
	}
	defer network.Close()

	c, err := emulator.Install(network, hosts...)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()

	var ranks []*testhosts.Process
	for rank, place := range c.Places() {
		cmd := exec.Command(program, args...)
		cmd.Env = slices.Concat(os.Environ(), c.Env(place), []string{
			"RINGO_JOB=cluster",
			"RINGO_STORE=tcp://" + network.Hosts[0].Addresses[0] + ":7000",
			"RINGO_TOKEN=3f1c9a7e5b2d8f406c1e9a7b5d3f2c80",
			fmt.Sprint("RINGO_RANK=", rank),
			fmt.Sprint("RINGO_WORLD_SIZE=", len(c.Places())),
			"RINGO_DUMP_DIR=none",
			"RINGO_PEER_TIMEOUT=1m", // all ranks share a few CPUs
		})
		p, err := network.Hosts[place.Host].Launch(fmt.Sprint("rank ", rank), cmd)
		if err != nil {
			return err
		}
		ranks = append(ranks, p)
	}
	return wait(ranks)
}

// wait returns an error unless all ranks succeed.
func wait(ranks []*testhosts.Process) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()

	for _, p := range ranks {
		status, err := p.Wait(ctx)
		if err != nil {
			return err
		}
		if status != 0 {
			return fmt.Errorf("%s exited with status %d:\n%s", p.Name, status, p.Output())
		}
	}
	return nil
}
