package main

import (
	"os"
	"strings"

	"github.com/ringo-ccl/ringo/allreduce"
	"github.com/ringo-ccl/ringo/bench"
	"github.com/ringo-ccl/ringo/internal/tuner"
)

// parseRegisterThreshold parses a size or "never".
func parseRegisterThreshold(text string) (int, error) {
	if text == "never" {
		return -1, nil
	}
	n, err := bench.ParseSize(text)
	return max(n, 1), err // 0 would select the default
}

// parseSizes parses a comma-separated list of sizes.
func parseSizes(text string) (list []int, err error) {
	for word := range strings.SplitSeq(text, ",") {
		n, err := bench.ParseSize(word)
		if err != nil {
			return nil, err
		}
		list = append(list, n)
	}
	return list, nil
}

// parseBit parses "0" or "1".
func parseBit(text string) (bool, error) {
	name, err := bits.Find(text)
	return name == "1", err
}

func onOff(text string) (allreduce.Switch, error) {
	name, err := switches.Find(text)
	if name == "off" {
		return allreduce.Off, err
	}
	return allreduce.On, err
}

// loadProfile reads a profile written by "arbench tune".
func loadProfile(file string) (*tuner.Profile, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return tuner.Parse(text)
}
