// Package cli provides the command-line support shared by ringo, arbench and ringsim: grouped flags,
// help and man pages, value parsers, typo suggestions, progress bars, output files and exit statuses.
//
// Users bring habits from other tools, so the commands accept both mpirun's -np 4 and the -b8 of nccl-tests.
// They parse their flags with cobra, because package flag and urfave/cli both reject -b8.
package cli
