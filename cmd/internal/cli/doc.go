// Package cli provides the command-line support shared by ringo, arbench and ringsim: grouped flags,
// help and man pages, value parsers, typo suggestions, progress bars, output files and exit statuses.
package cli
