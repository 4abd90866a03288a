// Package cli provides the command-line support shared by arbench and ringsim: grouped flags and
// help, value parsers, typo suggestions, progress bars, output files and exit statuses.
package cli
