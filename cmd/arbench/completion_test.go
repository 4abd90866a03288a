package main

import (
	"testing"

	"github.com/ringo-ccl/ringo/internal/test/testenv"
)

// TestCompletion checks completion of flags, values, commands and files in each shell.
func TestCompletion(t *testing.T) {
	testenv.Long(t)
	binary.CheckCompletion(t, map[string]string{
		"arbench --tra":                "--transport",
		"arbench pl":                   "plan",
		"arbench -t t":                 "tcp",
		"arbench --mode=la":            "latency",
		"arbench --plot pic":           "picture.svg",
		"arbench -np 2 -a ri":          "ring",
		"arbench -d half,bf":           "half,bfloat16",
		"arbench plan -a recu":         "recursive-doubling",
		"arbench -C scan,send":         "scan,sendrecv",
		"arbench plan -C gat":          "gather",
		"arbench vs mpich,gl":          "mpich,gloo",
		"arbench help tu":              "tune",
		"arbench plan --explain -a au": "auto",
	})
}

func TestManPage(t *testing.T) {
	binary.CheckManPage(t, `.TH "ARBENCH" "1"`, ".SH OPTIONS", `\fB--explain\fP`, `\fB--np\fP=N`, ".SH EXIT STATUS")
}
